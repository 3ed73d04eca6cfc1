"""Package the chart: ``python charts/package.py FOLDER [IMAGE_REPOSITORY]``. The repository becomes the packaged chart's default."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

CHART = Path(__file__).resolve().parent / "pilotfish"


def package(destination: str, repository: str = "") -> None:
    with tempfile.TemporaryDirectory() as scratch:
        chart = shutil.copytree(CHART, Path(scratch, "pilotfish"))
        if repository:
            values = chart / "values.yaml"
            values.write_text(values.read_text("utf-8").replace('repository: "pilotfish"', f'repository: "{repository}"', 1), "utf-8")
        if shutil.which("helm"):
            subprocess.run(["helm", "package", chart, "--destination", destination], check=True)
        else:
            import helm_python

            helm_python.package(str(chart), destination=destination)


if __name__ == "__main__":
    package(*sys.argv[1:])

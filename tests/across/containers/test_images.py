"""What the two images contain."""

import pytest

from tests.across.containers.cluster import FULL, SLIM
from tests.across.containers.shell import IMAGE_SOURCE, attempt, build, run

DOCKER_RUN = "docker run --rm --interactive --network none --read-only"
IMPORT_EVERYTHING = """
import agent, importlib, pkgutil
for module in pkgutil.walk_packages(agent.__path__, "agent.", onerror=lambda name: None):
    try:
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    except ModuleNotFoundError as error:
        print(error.name)
"""
EXTRAS = {"psycopg", "postgast", "qdrant_client", "httpx", "lightgbm", "grpc", "google", "matplotlib", "confluent_kafka", "pika", "pyrage"}


@pytest.fixture(scope="module", autouse=True)
def images():
    build("full", "slim")


@pytest.mark.parametrize("image", [FULL, SLIM])
def test_the_image_has_the_requested_build(image):
    assert ("compiled" in run(f"{DOCKER_RUN} {image} version")) == (IMAGE_SOURCE != "0")


def test_the_slim_image_stays_small():
    added_max_mb = 115 if IMAGE_SOURCE == "0" else 130  # a compiled image has the machine code as well as the source
    slim, base = map(int, run(f"docker image inspect --format '{{{{.Size}}}}' {SLIM} python:3.14-slim-trixie").split())
    assert slim - base <= added_max_mb * 10**6


def test_the_slim_image_lacks_only_extras_and_numpy():
    missing = set(run(f"{DOCKER_RUN} --entrypoint python {SLIM} -", IMPORT_EVERYTHING).split())
    assert missing - EXTRAS == {"numpy"}
    run(f"{DOCKER_RUN} --entrypoint python {SLIM} -c 'import pycrdt, compression.zstd, ngh2, hiredis, zeroconf, rich.live, rich.table'")


def test_the_slim_image_refuses_to_store_documents():
    done = attempt(f"{DOCKER_RUN} {SLIM} check /dev/stdin", "documents: {data: /data}")
    assert done.returncode == 2
    assert "use the full image" in done.stdout + done.stderr


def test_the_full_image_keeps_its_extras():
    run(f"{DOCKER_RUN} --entrypoint python {FULL} -c 'import confluent_kafka, lightgbm, pika, postgast, psycopg, pyrage, qdrant_client'")


@pytest.mark.parametrize("image", [FULL, SLIM])
def test_the_image_passes_the_check_before_a_release(image):
    run(f"docker/check-image.sh {image}")

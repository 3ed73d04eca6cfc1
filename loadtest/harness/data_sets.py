"""Finds the public data sets, which are not in the repository, or says where to get them."""

from pathlib import Path

_ARC = "in benchmarks/simulator/trace/arc of github.com/maypok86/otter"
_CAFFEINE = "in the simulator's resources of github.com/ben-manes/caffeine"
SOURCES = {
    "arc-oltp.gz": f"the trace OLTP {_ARC}",
    "arc-p3.gz": f"the trace P3 {_ARC}",
    "scarab-recs.trace.xz": f"scarab's trace recs {_CAFFEINE}",
    "corda-vaultservice.gz": f"corda's trace vaultservice {_CAFFEINE}",
    "azure-llm-conversations.csv.gz": "the LLM conversation trace of github.com/Azure/AzurePublicDataset",
    "mooncake-conversation.jsonl.gz": "the conversation trace of github.com/kvcache-ai/Mooncake",
    "worldcup98-per-minute.csv.gz": ("the requests per minute of github.com/nimamahmoudi/worldcup98-dataset, as period,count"),
    "nab-half.tar.xz": "CSV series of github.com/numenta/NAB, with their labels as windows.json",
    "cloud-monitoring-half.tar.gz": "CSV series of github.com/microsoft/cloud-monitoring-dataset",
    "flights.csv": "the table flights of the R package nycflights13, as CSV with its column names",
    "locomo-half.json.gz": (
        "conversations of github.com/snap-research/locomo, as JSON that maps each one's name to "
        '{"turns": [[ID, "SPEAKER: TEXT"]], "questions": [[TEXT, [EVIDENCE IDS]]]}'
    ),
    "prefeval-part.json.gz": (
        "stated preferences of github.com/amazon-science/PrefEval, as JSON that maps each topic to "
        "the same number of [PREFERENCE, REQUEST] pairs"
    ),
    "petshop-low-traffic.tar.xz": (
        "the low-traffic scenario of github.com/amazon-science/petshop-root-cause-analysis, "
        "converted to the files that loadtest/insights/public_data.py reads"
    ),
}


def instructions(path: Path) -> str:
    """Tell the user how to get a missing data set."""
    source = SOURCES.get(path.name, "the data set")
    return f"{path} is missing. Get {source}, and save it there, packed as its name says."


def require(path: Path) -> Path:
    """Return the path of a data set, or exit with instructions if the file is missing."""
    if not path.is_file():
        raise SystemExit(instructions(path))
    return path

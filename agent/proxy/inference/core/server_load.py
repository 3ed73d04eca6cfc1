"""Reads the load of vLLM, SGLang and llama.cpp from their Prometheus text."""

import re
from typing import Final, NamedTuple

_NAMES: Final = {
    b"vllm:num_requests_running": "running",
    b"vllm:num_requests_waiting": "waiting",
    b"vllm:kv_cache_usage_perc": "kv_cache",  # a share from 0 to 1, despite its name
    b"vllm:gpu_cache_usage_perc": "kv_cache",  # its earlier name
    b"sglang:num_running_reqs": "running",
    b"sglang:num_queue_reqs": "waiting",
    b"sglang:token_usage": "kv_cache",
    b"llamacpp:requests_processing": "running",
    b"llamacpp:requests_deferred": "waiting",
    b"llamacpp:kv_cache_usage_ratio": "kv_cache",  # only older versions have it
}
_SAMPLE: Final = re.compile(rb"\n(%b)(\{[^\n]{0,4096}\})? +([-+.\deE]{1,32})(?=\s)" % b"|".join(_NAMES))
_ENGINE: Final = re.compile(rb'[{,](?:engine|dp_rank|model_name)="[^"]{0,256}"')
"""Labels that tell independent schedulers apart. Series that differ in others, such as `tp_rank`, describe the same requests."""
SAMPLES_MAX: Final = 1_024


class ServerLoad(NamedTuple):
    running: float
    waiting: float
    kv_cache: float | None
    """The share of the KV cache in use."""

    def as_report(self) -> dict[str, float]:
        return {"in_flight": self.running, "queue": self.waiting, **({} if self.kv_cache is None else {"ai": self.kv_cache})}


def parse_server_load(text: bytes) -> ServerLoad | None:
    """None if the text has no request counts of a known server."""
    found: dict[str, dict[tuple[bytes, ...], float]] = {}
    for _, match in zip(range(SAMPLES_MAX), _SAMPLE.finditer(b"\n%b\n" % text), strict=False):
        try:
            value = float(match[3])
        except ValueError:
            continue
        if 0.0 <= value <= 1e9:
            engines, engine = found.setdefault(_NAMES[match[1]], {}), tuple(_ENGINE.findall(match[2] or b""))
            engines[engine] = max(value, engines.get(engine, 0.0))
    if "running" not in found and "waiting" not in found:
        return None
    kv_cache = min(max(found["kv_cache"].values()), 1.0) if "kv_cache" in found else None
    return ServerLoad(sum(found.get("running", {}).values()), sum(found.get("waiting", {}).values()), kv_cache)

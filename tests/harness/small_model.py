"""Serves a real chat model with llama.cpp, by default one of 135M parameters.

The first run downloads it, and converts it into `.cache`.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import gguf
import httpx
import numpy as np
import pytest

from tests.harness.net.addresses import loopback_address
from tests.harness.programs import ROOT, require_slow_program
from tests.harness.wait import wait_until

REPOSITORY = "HuggingFaceTB/SmolLM2-135M-Instruct"
PORT = 18000


def _download(repository: str, name: str) -> bytes:
    os.environ.setdefault("HF_HUB_DISABLE_TELEMETRY", "1")
    os.environ["HF_HUB_ETAG_TIMEOUT"] = "300"  # the years that some mirrors recommend overflow the client's timer
    from huggingface_hub import hf_hub_download  # reads its variables on import

    try:
        return Path(hf_hub_download(repository, name)).read_bytes()
    except Exception as error:  # the client raises its HTTP library's errors too
        pytest.skip(f"cannot download {name} of {repository} from Hugging Face: {error}")


def _add_architecture(writer: gguf.GGUFWriter, config: dict[str, Any]) -> None:
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(config["num_attention_heads"])
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    writer.add_rope_freq_base(config["rope_theta"])
    writer.add_bos_token_id(config["bos_token_id"])
    writer.add_eos_token_id(config["eos_token_id"])


def _add_tokenizer(writer: gguf.GGUFWriter, tokenizer: dict[str, Any]) -> None:
    vocabulary = tokenizer["model"]["vocab"]
    tokens = sorted(vocabulary, key=vocabulary.get)
    special = {token["content"] for token in tokenizer["added_tokens"]}
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types([gguf.TokenType.CONTROL if token in special else gguf.TokenType.NORMAL for token in tokens])
    writer.add_token_merges([merge if isinstance(merge, str) else " ".join(merge) for merge in tokenizer["model"]["merges"]])
    writer.add_add_bos_token(False)


def _add_weights(writer: gguf.GGUFWriter, config: dict[str, Any], safetensors: bytes) -> None:
    """The file has a JSON header after its length, and then bfloat16 numbers, which NumPy cannot read directly."""
    header_end = 8 + int.from_bytes(safetensors[:8], "little")
    tensors, data = json.loads(safetensors[8:header_end]), memoryview(safetensors)[header_end:]
    tensors.pop("__metadata__", None)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    rotary_heads = {"q_proj": config["num_attention_heads"], "k_proj": config["num_key_value_heads"]}
    quantization = gguf.GGMLQuantizationType.Q8_0
    for source, tensor in tensors.items():
        start, end = tensor["data_offsets"]
        weights = (np.frombuffer(data[start:end], "<u2").astype("<u4") << 16).view("<f4").reshape(tensor["shape"])
        if heads := rotary_heads.get(source.split(".")[-2]):  # llama.cpp interleaves the halves of each head
            weights = weights.reshape(heads, 2, -1, weights.shape[1]).swapaxes(1, 2).reshape(weights.shape)
        name = names.get_name(source, try_suffixes=(".weight",))
        assert name is not None, source
        if weights.ndim == 1:
            writer.add_tensor(name, weights)
        else:
            writer.add_tensor(name, gguf.quants.quantize(weights, quantization), raw_dtype=quantization)


def _convert(repository: str, file: Path) -> None:
    unfinished = file.with_suffix(f".{os.getpid()}")
    config = json.loads(_download(repository, "config.json"))
    writer = gguf.GGUFWriter(unfinished, "llama")
    _add_architecture(writer, config)
    _add_tokenizer(writer, json.loads(_download(repository, "tokenizer.json")))
    writer.add_chat_template(json.loads(_download(repository, "tokenizer_config.json"))["chat_template"])
    _add_weights(writer, config, _download(repository, "model.safetensors"))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    unfinished.replace(file)


def _is_ready(address: str) -> bool:
    try:
        return httpx.get(f"http://{address}/health", trust_env=False).status_code == 200
    except httpx.TransportError:
        return False


@contextmanager
def small_model(repository: str = REPOSITORY) -> Iterator[str]:
    """Yields the server's address. It always picks the likeliest token. Skips the test if llama.cpp or the model is unavailable."""
    program = require_slow_program("bin/llama-server")
    file = ROOT / ".cache" / f"{repository.partition('/')[2]}.gguf"
    if not file.exists():
        _convert(repository, file)
    host = loopback_address()
    options = ["--host", host, "--port", str(PORT), "--threads", "1", "--parallel", "1", "--ctx-size", "2048", "--temp", "0"]
    with subprocess.Popen([program, "--model", file, *options]) as server:
        try:
            wait_until(lambda: _is_ready(f"{host}:{PORT}"), "llama.cpp to load the model")
            yield f"{host}:{PORT}"
        finally:
            server.kill()

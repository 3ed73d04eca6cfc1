"""Compile the hot modules with mypyc, and the native module, if a C compiler is present. Otherwise the agent runs interpreted.

`PILOTFISH_COMPILE`: ``auto`` (default), ``0`` (never) or ``1`` (fail the build if compilation fails).
`PILOTFISH_OPTIMIZE`: the C optimization level, ``0`` to ``3`` (default 1). The images and released wheels use ``2``.
"""

import os
import shutil
import sys
import sysconfig
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

ROOT = Path(__file__).resolve().parent
# Each group becomes one shared library, with direct C calls inside it. The groups are compiled in parallel.
REQUESTS = (
    "agent/core/http/*.py",
    "agent/proxy/http/*.py",
    "agent/cache/http/*.py",
    "agent/cache/eviction/*.py",
    "agent/proxy/routing/*.py",
    "agent/proxy/routing/predictive/*.py",
    "agent/cache/objects/core/item.py",  # a class that inherits from a compiled one
    "agent/cluster/swim/lzw.py",
    "agent/core/breaker.py",
    "agent/core/placement/slots.py",
    "agent/core/placement/table.py",
    "agent/proxy/http2/*.py",
    "agent/proxy/mux/*.py",
    "agent/proxy/inference/*.py",
    *(f"agent/proxy/inference/core/{name}.py" for name in ("call_phases", "json_outline", "response_meter", "stats", "token_use", "usage")),
    *(f"agent/proxy/inference/core/{name}.py" for name in ("placement", "prefix_hasher")),
    "agent/proxy/batched_socket.py",
    "agent/runtime/redaction.py",
    "agent/runtime/timer_wheel.py",
    "agent/runtime/tls/transport.py",
    "agent/proxy/otlp/wire.py",
    *(f"agent/runtime/api/{name}.py" for name in ("call", "connection", "plan", "router", "wire")),
    *(f"agent/consensus/state/{name}.py" for name in ("kv", "reads", "writes")),
    *(
        f"agent/proxy/{name}.py"
        for name in (
            "destination",
            "mirror",
            "upstream/attempt",
            "callers",
            "authorization",
            "tcp/pipe",
            "downstream/connection",
            "telemetry/access_log",
            "telemetry/counters",
            "telemetry/inbound",
            "telemetry/outcomes",
            "downstream/connection_limiter",
            "datapath",
            "cache/effects",
            "exchange",
            "cache/fill",
            "flags",
            "cache/flight",
            "upstream/forward",
            "listener_context",
            "cache/hit",
            "cache/cache_writer",
            "upstream/timeouts",
            "cache/lookup",
            "downstream/phases",
            "overload",
            "pipeline",
            "plugins/changes",
            "plugins/hook_input",
            "plugins/host",
            "plugins/memo",
            "plugins/recall",
            "plugins/record",
            "plugins/service_call",
            "shards/forward",
            "upstream/pool",
            "cache/purge_record",
            "upstream/private_pools",
            "reply",
            "buffer_budget",
            "error_responses",
            "cache/serve",
            "shards/reconnect",
            "shards/relay",
            "shards/shard_set",
            "shards/ticket",
            "sink",
            "telemetry/spans",
            "telemetry/request_record",
            "telemetry/tracer",
            "upstream/connection",
            "upstream/source_address",
            "upstream/sticky",
            "upstream/wire",
        )
    ),
)
CONSENSUS = (
    "agent/core/histogram.py",
    "agent/consensus/raft/*.py",
    "agent/consensus/raft/fast/*.py",
    *(f"agent/consensus/machine/{name}.py" for name in ("history", "kv", "machine", "idempotency", "sorted_keys", "sessions")),
    "agent/consensus/modes/core/epochs.py",
    *(
        f"agent/consensus/{name}.py"
        for name in ("applier", "interfaces", "stats", "forwarder", "host", "machine_time", "messaging", "reader")
    ),
    *(f"agent/runtime/peers/{name}.py" for name in ("handshake", "link", "transport")),
)
DATABASE = (
    *(f"agent/database/sql/{name}.py" for name in ("hashing", "literals", "plan")),
    *(f"agent/database/postgres/{name}.py" for name in ("connection", "wire")),
    *(f"agent/database/{name}.py" for name in ("client", "pool", "routing")),
)
DOCUMENTS = (
    "agent/core/clocks/vector.py",
    *(f"agent/documents/crdt/{name}.py" for name in ("document", "editor", "owners", "partial", "plain", "render")),
    *(f"agent/documents/replication/core/{name}.py" for name in ("inbox", "partitions", "region_view")),
    # Not encoding.py: compiled loops keep the interpreter lock, so a thread that parses a large value would stop the event loop.
    *(f"agent/documents/yjs/{name}.py" for name in ("blocks", "ranges", "replica", "runs", "update")),
    *(f"agent/documents/{name}.py" for name in ("cache", "keys", "replica", "store")),
    *(f"agent/documents/partitions/{name}.py" for name in ("partition", "server", "store")),
    *(f"agent/documents/replication/{name}.py" for name in ("sender", "streams")),
)
OBJECTS = (
    "agent/core/clocks/hybrid.py",
    *(f"agent/cache/objects/core/{name}.py" for name in ("leases", "record", "store", "version")),
    *(f"agent/cache/objects/{name}.py" for name in ("put_request", "results", "stats", "tier_selector", "writing")),
)
# Structures that msgspec builds need their interpreted annotations, and whitespace.py gains nothing from compiling.
INTERPRETED = {"config.py", "decision.py", "messages.py", "whitespace.py", "__init__.py"}
# The generated C spends its time in calls to Python, so level 2 gains only a few percent, and takes much longer to compile.
DEFAULT_LEVEL = "1"
# Warnings about generated C are not actionable, and GCC's indentation check is very slow on files of this size.
NO_WARNINGS = ("-w", "-Wno-all", "-Wno-misleading-indentation")
# Call functions directly instead of through the dynamic linker's jump table.
DIRECT_CALLS = ("-fvisibility=hidden", "-fno-plt")


class OptionalBuildExt(build_ext):
    """Build in parallel, and fall back to interpreted modules if the compiler fails."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or os.cpu_count()

    def build_extensions(self) -> None:
        # Start the large libraries before the small per-module shims.
        self.extensions.sort(key=lambda extension: not extension.name.endswith("__mypyc"))
        for extension in self.extensions:
            extension.extra_compile_args = [*extension.extra_compile_args, *NO_WARNINGS, *DIRECT_CALLS]
        super().build_extensions()

    def run(self) -> None:
        try:
            super().run()
        except Exception as error:
            if os.environ.get("PILOTFISH_COMPILE") == "1":
                raise
            print(f"pilotfish: hot modules stay interpreted: {error}")
            self.extensions = []

    def copy_extensions_to_source(self) -> None:
        if self.extensions:
            super().copy_extensions_to_source()


BUNDLE = "pilotfish_bundled"
BUNDLE_LOADER = "sdk/bundled_loader.py"


class BundleSdk(build_py):
    """Keep the SDK's files apart from those of `pilotfish-sdk`, so that removing one distribution leaves the other whole."""

    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            library = Path(self.build_lib)
            shutil.rmtree(library / BUNDLE, ignore_errors=True)
            (library / BUNDLE).mkdir()
            (library / "pilotfish").rename(library / BUNDLE / "pilotfish")
            (library / f"{BUNDLE}.pth").write_text(f"{BUNDLE}\n")  # comes after `pilotfish-sdk` on the import path
            shutil.copyfile(ROOT / BUNDLE_LOADER, library / "pilotfish.py")

    def get_source_files(self) -> list[str]:
        """The files of the sdist."""
        return [*super().get_source_files(), BUNDLE_LOADER]


# Skip the strict checks in pyproject.toml, so that a newer mypy's style errors cannot leave a build interpreted.
LENIENT = ("--config-file=", "--ignore-missing-imports", f"--cache-dir={os.devnull}")
# pip runs this file twice for metadata before it builds the wheel. Those runs need no generated C.
METADATA_COMMANDS = {"egg_info", "dist_info", "sdist"}
BUILD_COMMANDS = {"bdist_wheel", "build", "build_ext"}


def _files(patterns: tuple[str, ...]) -> list[str]:
    found = [path for pattern in patterns for path in sorted(ROOT.glob(pattern)) if path.name not in INTERPRETED]
    return [str(path.relative_to(ROOT)) for path in found]


def native_extensions(level: str, is_required: bool) -> list[Extension]:
    """The C module in agent/native, which needs epoll. It finds OpenSSL and libnghttp2 at run time, so it needs only Python's headers."""
    if sys.platform != "linux":
        return []
    native_level = "2" if level == DEFAULT_LEVEL else level  # it compiles in a second
    module = Extension(
        "agent.native._native",
        sources=_files(("agent/native/*.c",)),
        depends=_files(("agent/native/*.h",)),
        libraries=["dl"],
        extra_compile_args=[f"-O{native_level}", "-g0"],
        optional=not is_required,
    )
    return [module]


def hot_extensions() -> list:
    if METADATA_COMMANDS.intersection(sys.argv) and BUILD_COMMANDS.isdisjoint(sys.argv):
        return []
    choice = os.environ.get("PILOTFISH_COMPILE", "auto")
    compiler = (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]
    if choice == "0" or (choice == "auto" and shutil.which(compiler) is None and shutil.which("cc") is None):
        return []
    try:
        from mypyc.build import mypycify, setup_mypycify_vars

        setup_mypycify_vars()  # the workers' linker settings do not reach this process
        level = os.environ.get("PILOTFISH_OPTIMIZE", DEFAULT_LEVEL)
        # pip hides a build's output, so write to the terminal if there is one.
        with suppress(OSError), open("/dev/tty", "w") as terminal:
            print("\npilotfish: compiling, which takes a few minutes. PILOTFISH_COMPILE=0 skips this step.", file=terminal)
        groups = (REQUESTS, CONSENSUS, DOCUMENTS, DATABASE, OBJECTS)
        with ProcessPoolExecutor(2, get_context("fork")) as pool:
            jobs = [
                pool.submit(mypycify, [*LENIENT, *_files(group)], opt_level=level, debug_level="0", target_dir=f"build/c{number}")
                for number, group in enumerate(groups)
            ]
            compiled = [extension for job in jobs for extension in job.result()]
        return [*compiled, *native_extensions(level, is_required=choice == "1")]
    except (Exception, SystemExit) as error:
        if choice == "1":
            raise
        print(f"pilotfish: hot modules stay interpreted: {error}")
        return []


setup(ext_modules=hot_extensions(), cmdclass={"build_ext": OptionalBuildExt, "build_py": BundleSdk})

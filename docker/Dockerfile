# The default target runs agents, injector and coordinator, with every optional feature. `--target slim` is a smaller image for sidecars.
# Pin the base: --build-arg BASE=python:3.14-slim-trixie@sha256:…
# Debian 13 has OpenSSL 3.5, the first with hybrid post-quantum key exchange.
ARG BASE=python:3.14-slim-trixie

FROM ${BASE} AS build
# A C compiler for the hot modules and the CNI plugin. The base image's Debian release determines the package versions.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
# Bytecode without column numbers is smaller, on disk and in memory. Tracebacks still show their lines.
ENV PYTHONNODEBUGRANGES=1 PATH=/opt/pilotfish/bin:$PATH
WORKDIR /source
COPY constraints.txt docker/cni_plugin.c ./
RUN python -m venv /opt/pilotfish \
 && pip install --no-cache-dir "$(grep '^pip==' constraints.txt)" \
 && mkdir /opt/pilotfish/libexec && gcc -static -Os -s -o /opt/pilotfish/libexec/pilotfish-cni cni_plugin.c

FROM build AS compile
COPY pyproject.toml setup.py pilotfish_command.py README.md LICENSE ./
COPY agent agent
COPY examples examples
COPY plugins plugins
COPY sdk sdk
# 1 fails the build if compilation fails, and 0 skips it.
ARG PILOTFISH_COMPILE=auto
ARG PILOTFISH_OPTIMIZE=2
RUN pip wheel --no-cache-dir --no-deps --build-constraint constraints.txt --wheel-dir /wheel .

# To install a wheel that is already built, replace this stage: --build-context wheel=dist
FROM scratch AS wheel
COPY --from=compile /wheel /

FROM build AS full-packages
COPY --from=wheel /pilotfish-*.whl /wheel/
# Extras from pyproject.toml, such as [postgres,keda].
ARG EXTRAS=[postgres,ml,qdrant,kafka,rabbitmq,age]
RUN pip install --no-cache-dir --constraint constraints.txt "$(ls /wheel/*.whl)${EXTRAS}"

# Without extras, NumPy, pip and debug symbols. Rich needs Pygments and markdown-it only for output that Pilotfish does not print.
# Only `pilotfish redis` imports redis-py, and can do without its bytecode.
FROM build AS slim-packages
COPY --from=wheel /pilotfish-*.whl /wheel/
RUN pip install --no-cache-dir --constraint constraints.txt /wheel/*.whl \
 && pip uninstall --yes numpy pygments markdown-it-py mdurl setuptools pip \
 && find /opt/pilotfish -name '*.so' -exec strip --strip-unneeded {} + \
 && find /opt/pilotfish \( -name '*.c' -o -name '*.pyx' -o -name '*.pyi' \) -delete \
 && find /opt/pilotfish -path '*/site-packages/redis/*.pyc' -delete

FROM ${BASE} AS runtime
# nft: for pods whose connections are redirected to their agent.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends nftables && rm -rf /var/lib/apt/lists/* \
 && install --directory --owner=15001 --group=15001 /var/lib/pilotfish /data
# The base has no bytecode for the standard library, and containers cannot write any, so every start and health check would compile it.
RUN python -X no_debug_ranges -m compileall -q -x '/(site-packages|tests?|idlelib|lib2to3|tkinter|turtle|pydoc_data)' \
    "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
# With a read-only root, the data volume is the only place for temporary files, such as those of `backup verify`.
ENV PATH=/opt/pilotfish/bin:$PATH PYTHONDONTWRITEBYTECODE=1 TMPDIR=/var/lib/pilotfish
ENTRYPOINT ["pilotfish"]
CMD ["--help"]
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["pilotfish", "pod", "await", "--timeout", "0s"]

FROM runtime AS slim
COPY --from=slim-packages /opt/pilotfish /opt/pilotfish
USER 15001:15001

FROM runtime AS pilotfish
# For LightGBM in the ml extra.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends libgomp1 && rm -rf /var/lib/apt/lists/*
COPY --from=full-packages /opt/pilotfish /opt/pilotfish
USER 15001:15001

# The demo application for compose.yaml, which counts visits in PostgreSQL.
FROM pilotfish AS demo
USER 0:0
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends postgresql-client && rm -rf /var/lib/apt/lists/*
USER 15001:15001
ENTRYPOINT ["python", "-m", "agent.tools.demo.upstream"]
HEALTHCHECK NONE

# The default target.
FROM pilotfish

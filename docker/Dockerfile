# One image for agents, injector and coordinator. Pin the base: --build-arg BASE=python:3.11-slim-trixie@sha256:…
# Debian 13 has OpenSSL 3.5, the first with hybrid post-quantum key exchange.
ARG BASE=python:3.11-slim-trixie

FROM ${BASE} AS build
# Extras from pyproject.toml, such as [postgres,keda].
ARG EXTRAS=[postgres,ml,qdrant]
# A C compiler for the hot modules. The base image's Debian release determines the package versions.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY pyproject.toml setup.py pilotfish_command.py constraints.txt README.md LICENSE ./
COPY agent agent
COPY examples examples
COPY plugins plugins
COPY sdk sdk
RUN python -m venv /opt/pilotfish \
 && /opt/pilotfish/bin/pip install --no-cache-dir "$(grep '^pip==' constraints.txt)" \
 && /opt/pilotfish/bin/pip install --no-cache-dir --constraint constraints.txt --build-constraint constraints.txt ".${EXTRAS}"
COPY docker/cni_plugin.c ./
RUN mkdir /opt/pilotfish/libexec && gcc -static -Os -s -o /opt/pilotfish/libexec/pilotfish-cni cni_plugin.c

FROM ${BASE} AS pilotfish
# nft: for pods whose connections are redirected to their agent. libgomp1: for LightGBM in the ml extra.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends nftables libgomp1 && rm -rf /var/lib/apt/lists/* \
 && install --directory --owner=15001 --group=15001 /var/lib/pilotfish /data
# The base has no bytecode for the standard library, and containers cannot write any, so every start and health check would compile it.
RUN python -m compileall -q -x '/(site-packages|tests?|idlelib)/' "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/pilotfish /opt/pilotfish
# With a read-only root, the data volume is the only place for temporary files, such as those of `backup verify`.
ENV PATH=/opt/pilotfish/bin:$PATH PYTHONDONTWRITEBYTECODE=1 TMPDIR=/var/lib/pilotfish
USER 15001:15001
ENTRYPOINT ["pilotfish"]
CMD ["--help"]
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["pilotfish", "pod", "await", "--timeout", "0s"]

# The demo application for compose.yaml, which counts visits in PostgreSQL.
FROM pilotfish AS demo
USER 0:0
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends postgresql-client && rm -rf /var/lib/apt/lists/*
USER 15001:15001
ENTRYPOINT ["python", "-m", "agent.app.demo_app"]
HEALTHCHECK NONE

# The default target.
FROM pilotfish

# Debian's Redis in place of the official image.
FROM python:3.14-slim-trixie
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends redis-server \
 && install --directory --owner redis --group redis /data
VOLUME /data
WORKDIR /data
CMD ["redis-server", "--protected-mode", "no"]

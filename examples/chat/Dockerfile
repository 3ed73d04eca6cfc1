# The chat server and its simulated users: docker build --tag chat examples/chat
FROM python:3.11-slim-trixie
WORKDIR /app
RUN pip install --no-cache-dir 'aiohttp>=3.11'
COPY server.py users.py ./
ENV PYTHONUNBUFFERED=1
USER 10001:10001
CMD ["python", "server.py"]

# Serves the persona "mira" as a model at http://127.0.0.1:15030/v1, from an OpenAI-compatible server on port 8080.
documents: { data: ./data }
services:
  llm: { hosts: [llm], endpoints: ["127.0.0.1:8080"], model_api: {} }
completions: { upstream: "http://llm/v1", personas: { mira: { prompt: "You are Mira." } } }

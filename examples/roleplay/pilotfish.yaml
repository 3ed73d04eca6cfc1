# An agent for the role-play app on a laptop: pilotfish agent --config pilotfish.yaml
api: { listen: 127.0.0.1:15030 }
documents:
  data: data
rooms:
  browser: # the page reaches its chats here. Whoever knows the secret can act as any player
    listen: 127.0.0.1:15031
    secrets: ["${ROOM_SECRET:-only-for-a-laptop-replace-it-elsewhere}"]
services:
  llm: # used with `python -m pilotfish_roleplay --model NAME`
    hosts: [llm.test]
    endpoints: ["127.0.0.1:8000"]
    model_api: {}

# One agent that stores documents, personas and rooms in a folder. The SDKs reach it at 127.0.0.1:15030.
documents: { data: ./data }
# Refuse to share the ports with another agent, which would get some of the requests.
listen: { reuse_port: false }

# One agent that stores documents, personas and rooms in a folder. The SDKs reach it at 127.0.0.1:15030.
documents: { data: ./data }

-- realistic.lua with more URLs than the agent keeps parsed.
url_count = 20000
dofile(os.getenv("LOADTEST_LUA") .. "/realistic.lua")

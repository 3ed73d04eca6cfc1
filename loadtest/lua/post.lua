-- The realistic workload with a 1 KiB body.
dofile(os.getenv("LOADTEST_LUA") .. "/realistic.lua")
wrk.method = "POST"
wrk.body = string.rep("x", 1024)

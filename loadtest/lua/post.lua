-- varied.lua with a 1 KiB body.
dofile(os.getenv("LOADTEST_LUA") .. "/varied.lua")
wrk.method = "POST"
wrk.body = string.rep("x", 1024)

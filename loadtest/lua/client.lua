-- varied.lua with a bearer token. LOADTEST_BODY sets the size of a POST, and LOADTEST_CLOSE reconnects for every request.
dofile(os.getenv("LOADTEST_LUA") .. "/varied.lua")
local size = tonumber(os.getenv("LOADTEST_BODY") or "0")
if size > 0 then
  wrk.method, wrk.body = "POST", string.rep("b", size)
end
connection_lines = "Authorization: Bearer " .. string.rep("k", 200) .. "\r\nConnection: " .. (os.getenv("LOADTEST_CLOSE") and "close" or "keep-alive")

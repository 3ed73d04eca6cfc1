-- Requests as an instrumented HTTP client sends them: 1,000 URLs, the usual headers, and a unique traceparent and request id.
dofile(os.getenv("LOADTEST_LUA") .. "/report.lua")
local URLS = url_count or 1000
local count, template = 0, nil

function init(args)
  template = table.concat({
    wrk.method .. " " .. wrk.path .. "?id=%d HTTP/1.1",
    "Host: " .. wrk.host .. ":" .. wrk.port,
    "User-Agent: loadtest/1.0",
    "Accept: application/json",
    connection_lines or "Connection: keep-alive",
    (os.getenv("LOADTEST_TRACE_HEADER") or "traceparent") .. ": 00-4bf92f3577b34da6%016x-%016x-01",
    "X-Request-Id: 6f1c2a9e-53b7-4d08-9a41-%012x",
    wrk.body and ("Content-Type: application/octet-stream\r\nContent-Length: " .. #wrk.body .. "\r\n") or "",
    wrk.body or "",
  }, "\r\n")
end

function request()
  count = count + 1
  return string.format(template, count * 7919 % URLS, count, count, count)
end

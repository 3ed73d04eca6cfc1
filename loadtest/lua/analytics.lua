-- realistic.lua from anonymous visitors with ten analytics cookies. No two requests have the same values.
connection_lines = "Cookie: COOKIES\r\nConnection: keep-alive"
dofile(os.getenv("LOADTEST_LUA") .. "/realistic.lua")
local anonymous, count = request, 0
local COOKIES = table.concat({
  "_ga=GA1.1.@.1767225600",
  "_ga_X1B2C3D4E5=GS2.1.s1767225600$o3$g1$t@$j60$l0$h0",
  "_gid=GA1.2.@.1767225600",
  "_gcl_au=1.1.@.1767225600",
  "_fbp=fb.1.1767225600000.@",
  "_clck=1x2y3z%7C2%7Cfsd%7C0%7C@",
  "_clsk=9a8b7c%7C@%7C2%7C1%7Ck.clarity.ms%2Fcollect",
  "_uetsid=5f1c2a9e53b74d089a4100@",
  "_uetvid=6f1c2a9e53b74d089a4100@",
  "_pk_id.1.1fff=4bf92f@.1767225600.",
}, "; ")

function request()
  count = count + 1
  local cookies = COOKIES:gsub("@", string.format("%010d", count))
  return (anonymous():gsub("COOKIES", { COOKIES = cookies }, 1))
end

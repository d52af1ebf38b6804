-- Determines the outcome of a command whose reply was lost.
--
-- ARGV: store ID, command ID, and the time on the server's clock until which a stored reply is certain to exist.
-- A command that has not been applied is withdrawn so that it never will be. This is necessary even after the
-- command's deadline, because the server's clock may be set back. After the given time the outcome is unknown.

local rejection = gate(ARGV[1])
if rejection then
  return rejection
end
local result = RESULT .. ARGV[2]
local before = redis.call('GET', result)
if before then
  return before
end
if now() >= tonumber(ARGV[3]) then
  return frame({'forgotten'})
end
local withdrawn = frame({'withdrawn'})
redis.call('SET', result, withdrawn, 'EX', 3600)
return withdrawn

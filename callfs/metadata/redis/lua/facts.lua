-- Reads the facts for a decision from one consistent view, and optionally acquires an exclusive turn.
--
-- ARGV: store ID, the exclusive turn's token (or empty), the turn's duration in milliseconds, then the queries.
-- Reply: the server's clock, then the fingerprint and result of each query.

local rejection = replica() or gate(ARGV[1])
if rejection then
  return rejection
end
local token = ARGV[2]
if token ~= '' then
  local turn = redis.call('GET', TURN)
  if turn and turn ~= token then
    return frame({'wait'})
  end
  redis.call('SET', TURN, token, 'PX', ARGV[3])
end
cursor = 4
local reply = {string.format('%.0f', now())}
while cursor <= #ARGV do
  local answer, mark = questions[take()]()
  reply[#reply + 1] = redis.sha1hex(mark)
  reply[#reply + 1] = answer
end
return frame(reply)

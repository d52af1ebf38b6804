-- Applies a command's effects atomically if the facts it was decided on are unchanged.
--
-- ARGV: store ID, command ID, deadline on the server's clock, and the exclusive turn's token (or empty). Three
-- lists follow, each prefixed with its length: the queries with their fingerprints, the effects, and the IDs of
-- commands whose replies the client has received.
-- Reply: 'done' with the results, 'changed', 'late' or 'wait'. A repeated command ID gets its stored reply.

local rejection = gate(ARGV[1])
if rejection then
  return rejection
end
local result = RESULT .. ARGV[2]
local before = redis.call('GET', result)
if before then
  return before
end
if now() > tonumber(ARGV[3]) then
  return frame({'late'})
end
local token, turn = ARGV[4], redis.call('GET', TURN)
if turn and turn ~= token then
  return frame({'wait'})
end

cursor = 5
for _ = 1, tonumber(take()) do
  local _, mark = questions[take()]()
  if redis.sha1hex(mark) ~= take() then
    return frame({'changed'})
  end
end

-- All checks have passed. From here on the script only writes and cannot reject the command.
honor_snapshots()
local reply = {'done'}
for _ = 1, tonumber(take()) do
  local answer = effects[take()]()
  if answer then
    reply[#reply + 1] = answer
  end
end
flush_garbage()
for name, change in pairs(counts) do
  if change ~= 0 then
    redis.call('HINCRBY', STORE, name, string.format('%.0f', change))
  end
end
if affects_exports then
  redis.call('HINCRBY', STORE, 'changes', 1)
end
local packed = frame(reply)
redis.call('SET', result, packed, 'EX', 3600)
if turn then
  redis.call('DEL', TURN)
end
for _ = 1, tonumber(take()) do
  redis.call('DEL', RESULT .. take())
end
return packed

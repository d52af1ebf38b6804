-- Releases an exclusive turn that did not end in a write. ARGV: store ID, the turn's token.

local rejection = gate(ARGV[1])
if rejection then
  return rejection
end
if redis.call('GET', TURN) == ARGV[2] then
  redis.call('DEL', TURN)
end
return ''

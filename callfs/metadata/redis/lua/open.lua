-- Opens the store, and creates it if it does not exist.
--
-- ARGV: the identity for a new store, the format number, the placeholder identity that older versions see, and the
-- root's record. If no store exists and the new identity is empty, nothing is created and the reply is empty.
-- Reply: the store's identity, its format, whether it is empty, the ID of an unfinished import, and the remaining
-- phase of an upgrade.

local rejection = replica()
if rejection then
  return rejection
end
local OLD_PATHS = base .. 'paths'
if redis.call('EXISTS', STORE) == 0 then
  if redis.call('EXISTS', INODE .. ROOT, OLD_PATHS) > 0 then
    return {err = 'DAMAGED the identity of the store is missing'}
  end
  if ARGV[1] == '' then
    return frame({})
  end
  redis.call('HSET', STORE, 'fs_id', ARGV[1], 'format', ARGV[2], 'id', ARGV[3], 'store_id', ARGV[3], 'directories', 1)
  redis.call('SET', INODE .. ROOT, ARGV[4])
end
-- Each format has its own field for the identity, so that the scripts of older versions reject all requests.
local found = redis.call('HMGET', STORE, 'fs_id', 'upgrading', 'store_id', 'identity', 'id', 'format', 'import')
local identity = found[1] or found[2] or found[3] or found[4] or found[5]
if not identity or string.find(identity, 'CallFS has upgraded', 1, true) then
  return {err = 'DAMAGED the identity of the store is missing'}
end
local is_empty = redis.call('EXISTS', CHILDREN .. ROOT) == 0 and redis.call('ZCARD', OLD_PATHS) < 2
local left = found[1] and redis.call('EXISTS', OLD_PATHS) == 1 and 'cleaning' or ''
return frame({identity, found[6] or '', is_empty and '1' or '0', found[7] or '', found[1] and left or 'converting'})

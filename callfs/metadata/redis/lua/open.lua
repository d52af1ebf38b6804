-- Opens the store, and creates it if it does not exist.
--
-- ARGV: the identity for a new store, the root's record, then the fields and values that mark the store's format. If
-- no store exists and the new identity is empty, nothing is created and the reply is empty.
-- Reply: the store's identity, whether it is empty, and the ID of an unfinished import.

local rejection = replica()
if rejection then
  return rejection
end
if redis.call('EXISTS', STORE, INODE .. ROOT) == 0 then
  if ARGV[1] == '' then
    return frame({})
  end
  redis.call('HSET', STORE, 'metadata_id', ARGV[1], 'directories', 1, unpack(ARGV, 3))
  redis.call('SET', INODE .. ROOT, ARGV[2])
end
local identity, import_id = unpack(redis.call('HMGET', STORE, 'metadata_id', 'import'))
if not identity then
  return {err = 'DAMAGED the identity of the store is missing'}
end
return frame({identity, redis.call('EXISTS', CHILDREN .. ROOT) == 0 and '1' or '0', import_id or ''})

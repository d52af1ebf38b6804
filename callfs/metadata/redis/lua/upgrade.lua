-- Upgrades a store to format 4. Format 3 needs only the step 'finish'. Formats 1 and 2 kept a sorted set of all
-- paths, and must be converted first.
--
-- ARGV: store ID, the step's name, its arguments. Any number of nodes may run the steps concurrently, and a node
-- may stop after any step.
--
-- The new keys are written alongside the old ones, page by page in path order, so each directory precedes its
-- entries. Until the conversion is complete, the store's identity is absent from every field that any version
-- reads, so all other requests are rejected. The old keys are deleted afterwards, while the store is already in
-- use.

local OLD_PATHS = base .. 'paths'        -- sorted set: path \0 inode id in hex
local OLD_BLOBS = {base .. 'blobs', base .. 'blobs:local'}
-- The old formats kept records under INODE and directory entries under CHILDREN, both followed by the ID in hex.

local identity = ARGV[1]
local found = redis.call('HMGET', STORE, 'fs_id', 'upgrading', 'store_id', 'identity', 'id')
if (found[1] or found[2] or found[3] or found[4] or found[5]) ~= identity then
  return {err = 'FOREIGN the store ID is missing or does not match'}
end
local is_current, is_converting, is_format_3 = found[1], found[2] == identity, found[3] == identity
local steps = {}

function effects.root()
  redis.call('SET', INODE .. ROOT, take())
end

-- ARGV: the new format number, and the placeholder identity that older versions see.
function steps.begin()
  if not (is_current or is_converting or is_format_3) then
    redis.call('HSET', STORE, 'upgrading', identity, 'format', ARGV[3], 'id', ARGV[4],
      'files', 0, 'directories', 1, 'bytes', 0)
    redis.call('HDEL', STORE, 'identity')
  end
  return frame({})
end

-- ARGV: the page size. Reply: the total number of paths, the number converted, the upgrade cursor, then each path
-- with its inode ID, followed by its record.
function steps.read()
  local at = redis.call('HGET', STORE, 'upgraded') or ''
  local done = (redis.call('ZRANK', OLD_PATHS, at) or -1) + 1
  local reply = {tostring(redis.call('ZCARD', OLD_PATHS)), tostring(done), at}
  local page = is_converting and page_after(OLD_PATHS, at, tonumber(ARGV[3])) or {}
  for i, record in ipairs(records(ids_of(page))) do
    reply[#reply + 1] = page[i]
    reply[#reply + 1] = record or ''
  end
  return frame(reply)
end

-- ARGV: the cursor at which the page was read, the cursor after this step, the number of effects, then the effects.
function steps.write()
  if not is_converting or (redis.call('HGET', STORE, 'upgraded') or '') ~= ARGV[3] then
    return frame({}) -- another node has already written this page
  end
  cursor = 6
  for _ = 1, tonumber(ARGV[5]) do
    effects[take()]()
  end
  for name, change in pairs(counts) do
    redis.call('HINCRBY', STORE, name, string.format('%.0f', change))
  end
  -- Advance the cursor last, so that a page is not skipped if the script fails on it.
  redis.call('HSET', STORE, 'upgraded', ARGV[4])
  return frame({})
end

-- Store the identity where this version reads it once everything is converted, and reply whether it is there. The
-- conversion may be incomplete because a server that was killed can revert to an earlier step.
-- ARGV: as for 'begin'.
function steps.finish()
  local at = redis.call('HGET', STORE, 'upgraded') or ''
  if not (is_format_3 or is_converting and #page_after(OLD_PATHS, at, 1) == 0) then
    return frame({is_current and 'finished' or ''})
  end
  redis.call('HSET', STORE, 'fs_id', identity, 'format', ARGV[3], 'store_id', ARGV[4], 'id', ARGV[4])
  redis.call('HDEL', STORE, 'upgrading', 'upgraded')
  return frame({'finished'})
end

-- Delete a page of old keys. ARGV: the page size. Reply: whether more may remain.
function steps.clean()
  if not is_current then
    return {err = 'FOREIGN the store must be upgraded first'}
  end
  -- The paths are deleted last, because their presence marks the cleanup as unfinished.
  redis.call('UNLINK', unpack(OLD_BLOBS))
  local page = redis.call('ZRANGE', OLD_PATHS, 0, tonumber(ARGV[3]) - 1)
  if #page == 0 then
    return frame({''})
  end
  local keys = {}
  for i, id in ipairs(ids_of(page)) do
    keys[2 * i - 1], keys[2 * i] = INODE .. id, CHILDREN .. id
  end
  redis.call('UNLINK', unpack(keys))
  redis.call('ZREM', OLD_PATHS, unpack(page))
  return frame({'more'})
end

return steps[ARGV[2]]()

-- Upgrades a store to format 8.
--
-- ARGV: store ID, the step's name, its arguments. Any number of nodes may run the steps concurrently, and a node
-- may stop after any step.
--
-- Every script of every version begins by comparing one field with the store's ID. Moving the ID to another field
-- therefore locks out the running nodes, atomically. The field also gives the state of the upgrade:
--
--   paths       id or identity  Format 1, with a sorted set of all paths
--   converting  upgrading       The new keys are written alongside the old ones, page by page in path order.
--   tree        store_id        Format 2
--   tree        fs_id           Formats 3 to 7
--   fenced      metadata_id     The ID has a prefix, so only the upgrade can apply effects.
--   current     metadata_id     Format 8

local OLD_PATHS = base .. 'paths'        -- sorted set: path \0 inode id in hex
local OLD_BLOBS = {base .. 'blobs', base .. 'blobs:local'}
-- Format 1 kept records under INODE and directory entries under CHILDREN, both followed by the ID in hex.
local QUEUE = base .. 'replications'     -- hash: blob id -> task
local QUEUE_OF = base .. 'q:'            -- + node, sorted by due time: blob id
local FENCED = 'upgrading '

local function read_state()
  local states = {'current', 'tree', 'converting', 'tree', 'paths', 'paths'}
  local found = redis.call('HMGET', STORE, 'metadata_id', 'fs_id', 'upgrading', 'store_id', 'identity', 'id')
  for i, id in ipairs(found) do
    if id and string.sub(id, 1, #FENCED) == FENCED then
      return 'fenced', string.sub(id, #FENCED + 1)
    elseif id then
      return string.find(id, 'a newer CallFS', 1, true) and 'damaged' or states[i], id
    end
  end
  return 'damaged', ''
end

local state, identity = read_state()

-- Reply: the field 'format', the state, the store's ID and that of an unfinished import, or nothing without a store.
if ARGV[2] == 'inspect' then
  if redis.call('EXISTS', STORE, OLD_PATHS) == 0 then
    return replica() or frame({})
  end
  local format, import_id = unpack(redis.call('HMGET', STORE, 'format', 'import'))
  return replica() or frame({format or '0', state, identity, import_id or ''})
end
if identity ~= ARGV[1] then
  return {err = 'FOREIGN the store ID is missing or does not match'}
end
local is_converting = state == 'converting'
local steps = {}

-- Reply: the registered nodes, unless they are already locked out.
function steps.nodes()
  return frame((state == 'paths' or state == 'tree') and redis.call('HGETALL', INSTANCES) or {})
end

function effects.root()
  redis.call('SET', INODE .. ROOT, take())
end

-- ARGV: the placeholder identity that format 1 sees.
function steps.begin()
  if state == 'paths' then
    redis.call('HSET', STORE, 'upgrading', identity, 'format', 4, 'id', ARGV[3],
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

-- Lock out all older versions, unless paths remain to be converted. That may be so because a server that was killed
-- can revert to an earlier step. ARGV: the fields and values that mark the format. Reply: the state.
function steps.fence()
  local at = redis.call('HGET', STORE, 'upgraded') or ''
  if state == 'tree' or is_converting and #page_after(OLD_PATHS, at, 1) == 0 then
    effects.ignore_memory_limit()
    redis.call('HSET', STORE, 'metadata_id', FENCED .. identity, unpack(ARGV, 3))
    redis.call('HDEL', STORE, 'upgrading', 'upgraded')
    state = 'fenced'
  end
  return frame({state})
end

-- ARGV: a cursor and the page size. Reply: the next cursor, then the blob ID and the record of each queued task.
function steps.tasks()
  local next_cursor, page = unpack(redis.call('HSCAN', QUEUE, ARGV[3], 'COUNT', ARGV[4]))
  table.insert(page, 1, next_cursor)
  return frame(page)
end

-- Delete the replication queue, and release the store for use. ARGV: the nodes that have tasks.
function steps.finish()
  if state == 'fenced' then
    redis.call('UNLINK', QUEUE, QUEUE .. ':ages', QUEUE .. ':failing', QUEUE .. ':to')
    for i = 3, #ARGV do
      redis.call('UNLINK', QUEUE_OF .. ARGV[i])
    end
    redis.call('HSET', STORE, 'metadata_id', identity)
  end
  return frame({})
end

-- Delete a page of the keys of format 1. ARGV: the page size. Reply: whether more may remain.
function steps.clean()
  if state ~= 'fenced' then
    return {err = 'FOREIGN the store is in another state'}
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

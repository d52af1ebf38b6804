-- Effects that import the records of another store into an empty one.

function effects.add_garbage()
  local blob_id, place, at, size, sha256 = take(), take(), take(), take(), take()
  queue_garbage(blob_id, '', place, at, tonumber(size), sha256)
end

function effects.add_condemned()
  local blob_id, at = take(), take()
  redis.call('ZADD', CONDEMNED, 0, blob_id)
  redis.call('ZADD', CONDEMNED_AT, at, blob_id)
end

function effects.mark_import()
  redis.call('HSET', STORE, 'import', take())
end

function effects.take_identity()
  redis.call('HSET', STORE, 'metadata_id', take())
  redis.call('HDEL', STORE, 'import')
end

local MAX_LEVELS = 32

-- Purge up to `limit` inodes and return how many were deleted.
-- Deeply nested directories are first moved to the top, so that a step never repeats a long descent, however deep
-- the tree is. A step that uses up its budget on such moves returns `limit` to signal that work remains.
local function take_apart(limit, drop)
  local ancestors, count, lifted = {ROOT}, 0, 0
  while count < limit do
    if lifted > 4 * limit then
      return limit
    end
    local dir = ancestors[#ancestors]
    local members = redis.call('ZRANGE', CHILDREN .. dir, 0, limit - count - 1)
    local ids, inner = ids_of(members), nil
    local found = records(ids)
    for i = 1, #ids do
      if redis.call('EXISTS', CHILDREN .. ids[i]) == 1 then
        inner = i
        break
      end
      redis.call('ZREM', CHILDREN .. dir, members[i])
      if found[i] then
        drop(ids[i], parse(found[i]))
      end
      count = count + 1
    end
    if inner and #ancestors > MAX_LEVELS then
      lift(ROOT, dir, members[inner], ids[inner], found[inner])
      lifted = lifted + 1
    elseif inner then
      ancestors[#ancestors + 1] = ids[inner]
    elseif #members == 0 then
      if dir == ROOT then
        break
      end
      -- The directory is empty now and will be deleted along with its siblings.
      ancestors[#ancestors] = nil
    end
  end
  return count
end

local function clear_inodes(limit)
  local count = take_apart(limit, function(id, inode)
    local copies, size = copies_of(inode.blob)
    drop_contents(id, copies)
    for _, copy in ipairs(copies) do
      redis.call('ZREM', BLOBS .. copy.place, copy.id .. '\0' .. id)
    end
    redis.call('UNLINK', INODE .. id, FOREIGN .. id)
    local kind = inode.directory and 'directories' or 'files'
    counts[kind], counts.bytes = counts[kind] - 1, counts.bytes - size
  end)
  redis.call('UNLINK', FOREIGN .. ROOT)
  return count
end

local function clear_links(limit)
  local hashes = redis.call('ZRANGE', LINK_EXPIRY, 0, limit - 1)
  for _, hash in ipairs(hashes) do
    drop_link(hash)
  end
  return #hashes
end

-- No client has seen the garbage numbers of an unfinished import, so they can be reused.
local function clear_garbage(limit)
  local last = tonumber(redis.call('HGET', STORE, 'next_garbage') or '0')
  local first = math.max(0, last - limit)
  for number = first + 1, last do
    drop_garbage(string.format('%016.0f', number))
  end
  redis.call('HSET', STORE, 'next_garbage', string.format('%.0f', first))
  return last - first
end

local function clear_condemned(limit)
  local blob_ids = redis.call('ZRANGE', CONDEMNED, 0, limit - 1)
  for _, blob_id in ipairs(blob_ids) do
    redis.call('ZREM', CONDEMNED, blob_id)
    redis.call('ZREM', CONDEMNED_AT, blob_id)
  end
  return #blob_ids
end

-- Delete one batch of the records that an unfinished import has written.
function effects.clear_import()
  local import_id, limit = take(), tonumber(take())
  if redis.call('HGET', STORE, 'import') ~= import_id then
    return '0'
  end
  local count = clear_links(limit) + clear_inodes(limit)
  count = count + clear_garbage(limit) + clear_condemned(limit)
  count = count + redis.call('HLEN', INSTANCES)
  redis.call('DEL', INSTANCES)
  return tostring(count)
end

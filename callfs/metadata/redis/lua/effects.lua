-- The effects of a decision. An effect can only fail for lack of memory, and Redis checks that only at a script's
-- first write.

local counts = {files = 0, directories = 0, bytes = 0}

local function add_blob(id, blob)
  local copies, size = copies_of(blob)
  for _, copy in ipairs(copies) do
    redis.call('ZADD', BLOBS .. copy.place, 0, copy.id .. '\0' .. id)
    if copy.place ~= ERASURE then
      redis.call('SADD', PLACES, copy.place)
    end
  end
  counts.bytes = counts.bytes + size
end

-- Blobs waiting to be written to the garbage queue in a batch.
local discarded = {}

local function flush_garbage()
  local count = #discarded
  if count == 0 then
    return
  end
  local number = redis.call('HINCRBY', STORE, 'next_garbage', count) - count
  local members, entries, numbers, queues = {}, {}, {}, {}
  for i, one in ipairs(discarded) do
    local text = string.format('%016.0f', number + i)
    entries[2 * i - 1], entries[2 * i] = text, one.record
    numbers[2 * i - 1], numbers[2 * i] = one.id, text
    local queue, named = queues[one.place] or {}, members[one.place] or {}
    queue[#queue + 1] = one.at
    queue[#queue + 1] = text
    named[#named + 1] = one.id .. '\0' .. one.inode
    queues[one.place], members[one.place] = queue, named
  end
  for place, named in pairs(members) do
    redis.call('ZREM', BLOBS .. place, unpack(named))
  end
  redis.call('HSET', GARBAGE, unpack(entries))
  redis.call('HSET', GARBAGE_BLOBS, unpack(numbers))
  for place, queue in pairs(queues) do
    redis.call('ZADD', GARBAGE_OF .. place, unpack(queue))
  end
  discarded = {}
end

-- Queue a blob that its inode, if any, no longer references. The timestamp stays a string to avoid rounding.
local function queue_garbage(blob_id, inode_id, place, at, size, sha256)
  discarded[#discarded + 1] = {
    id = blob_id, inode = inode_id, place = place, at = at,
    record = garbage_record(at, place, blob_id, size, sha256),
  }
  if #discarded == CHUNK then
    flush_garbage()
  end
end

local function garbage_blob(record)
  local _, place, blob_id = struct.unpack('>Hc0Hc0Hc0', record)
  return blob_id, place
end

-- Remove an entry from the garbage queue and return whether it existed.
local function drop_garbage(number)
  local record = redis.call('HGET', GARBAGE, number)
  if not record then
    return false
  end
  local blob_id, place = garbage_blob(record)
  redis.call('ZREM', GARBAGE_OF .. place, number)
  redis.call('HDEL', GARBAGE_BLOBS, blob_id)
  redis.call('HDEL', GARBAGE, number)
  return true
end

-- Delete content that is held in the store itself. It is deleted immediately and never becomes garbage.
local function drop_contents(id, copies)
  for _, copy in ipairs(copies) do
    if is_stored_here(copy.place) then
      redis.call('UNLINK', CONTENT .. copy.id)
      redis.call('ZREM', BLOBS .. copy.place, copy.id .. '\0' .. id)
    end
  end
end

-- Queue all copies or shards of a blob for deletion.
local function discard_blob(id, blob, local_at, remote_at)
  local copies, size = copies_of(blob)
  drop_contents(id, copies)
  table.sort(copies, function(a, b) return a.id < b.id end)
  for _, copy in ipairs(copies) do
    if not is_stored_here(copy.place) then
      local at = not copy.is_shard and is_local(copy.place) and local_at or remote_at
      queue_garbage(copy.id, id, copy.place, at, copy.size, copy.sha256)
    end
  end
  counts.bytes = counts.bytes - size
end

local function drop_link(hash)
  redis.call('ZREM', LINK_EXPIRY, hash)
  redis.call('ZREM', LINK_USE, hash)
  local record = redis.call('HGET', LINKS, hash)
  if record then
    local _, inode_id = struct.unpack('>c24Hc0', record)
    redis.call('SREM', LINKS_OF .. inode_id, hash)
    redis.call('HDEL', LINKS, hash)
  end
end

local any_links

local function drop_links_of(id)
  if any_links == nil then
    any_links = redis.call('EXISTS', LINKS) == 1
  end
  if not any_links then
    return
  end
  for _, hash in ipairs(redis.call('SMEMBERS', LINKS_OF .. hex(id))) do
    drop_link(hash)
  end
end

local effects = {}

-- Let the script write even if the server is out of memory, by starting with a write that is never rejected.
function effects.ignore_memory_limit()
  redis.call('DEL', base .. 'nothing')
end

-- Fail if the server is out of memory. It checks only a script's first write, and never rejects a deletion.
function effects.check_memory_limit()
  redis.call('SET', base .. 'nothing', '', 'XX')
end

local affects_exports = true

-- Declare that the command changes nothing that an export contains, so that a running export can continue.
function effects.spare_exports()
  affects_exports = false
end

function effects.replace()
  local id, blob, local_at, remote_at = take(), take(), take(), take()
  local record = redis.call('GET', INODE .. id)
  local inode = parse(record)
  redis.call('SET', INODE .. id, string.sub(record, 1, inode.blob_at - 1) .. blob)
  discard_blob(id, inode.blob, local_at, remote_at)
  add_blob(id, blob)
end

-- Replace the copies or shards of unchanged content. Nothing is queued as garbage.
function effects.copies()
  local id, blob = take(), take()
  local record = redis.call('GET', INODE .. id)
  local inode = parse(record)
  redis.call('SET', INODE .. id, string.sub(record, 1, inode.blob_at - 1) .. blob)
  local copies, size = copies_of(inode.blob)
  for _, copy in ipairs(copies) do
    redis.call('ZREM', BLOBS .. copy.place, copy.id .. '\0' .. id)
  end
  counts.bytes = counts.bytes - size
  add_blob(id, blob)
end

-- Store inline content, or the checksums of an erasure-coded file, for an inode written by the same command.
function effects.content()
  local blob_id, data = take(), take()
  redis.call('SET', CONTENT .. blob_id, data)
end

function effects.drop_content()
  redis.call('UNLINK', CONTENT .. take())
end

function effects.add_link()
  local hash, inode_id, record, expires_at = take(), take(), take(), take()
  redis.call('HSET', LINKS, hash, record)
  redis.call('SADD', LINKS_OF .. inode_id, hash)
  redis.call('ZADD', LINK_EXPIRY, expires_at, hash)
end

function effects.use_link()
  local hash, used_at, packed = take(), take(), take()
  local record = redis.call('HGET', LINKS, hash)
  redis.call('HSET', LINKS, hash, string.sub(record, 1, 16) .. packed .. string.sub(record, 25))
  redis.call('ZADD', LINK_USE, used_at, hash)
end

-- Replace a link's record. If the link is used up, also record when that happened.
function effects.change_link()
  local hash, record, used_at = take(), take(), take()
  redis.call('HSET', LINKS, hash, record)
  if used_at ~= '' then
    redis.call('ZADD', LINK_USE, used_at, hash)
  end
end

function effects.remove_link()
  drop_link(take())
end

function effects.instance()
  local id, record = take(), take()
  redis.call('HSET', INSTANCES, id, record)
end

function effects.forget_node()
  local id, place = take(), take()
  redis.call('HDEL', INSTANCES, id)
  redis.call('SREM', PLACES, place)
  while true do
    local numbers = redis.call('ZRANGE', GARBAGE_OF .. place, 0, CHUNK - 1)
    if #numbers == 0 then
      return
    end
    local blob_ids = {}
    for i, record in ipairs(redis.call('HMGET', GARBAGE, unpack(numbers))) do
      blob_ids[i] = garbage_blob(record)
    end
    redis.call('HDEL', GARBAGE_BLOBS, unpack(blob_ids))
    redis.call('HDEL', GARBAGE, unpack(numbers))
    redis.call('ZREM', GARBAGE_OF .. place, unpack(numbers))
  end
end

-- The remaining effects maintain queues, and each returns a result.

function effects.purge_links()
  local expired_before, used_before, limit = take(), take(), tonumber(take())
  local count = 0
  for _, range in ipairs({{LINK_EXPIRY, expired_before}, {LINK_USE, used_before}}) do
    while count < limit do
      local found = redis.call('ZRANGEBYSCORE', range[1], '-inf', '(' .. range[2],
        'LIMIT', 0, math.min(CHUNK, limit - count))
      if #found == 0 then
        break
      end
      for _, hash in ipairs(found) do
        drop_link(hash)
      end
      count = count + #found
    end
  end
  return tostring(count)
end

function effects.drop_garbage()
  local count = 0
  for _ = 1, tonumber(take()) do
    count = count + (drop_garbage(take()) and 1 or 0)
  end
  return tostring(count)
end

function effects.condemn()
  local at, to_condemn = take(), {}
  for _ = 1, tonumber(take()) do
    local id = take()
    if not holder_of(id) and redis.call('HEXISTS', GARBAGE_BLOBS, id) == 0 then
      if redis.call('ZADD', CONDEMNED, 0, id) == 1 then
        redis.call('ZADD', CONDEMNED_AT, at, id)
      end
      to_condemn[#to_condemn + 1] = id
    end
  end
  return frame(to_condemn)
end

function effects.forget_condemned()
  local before, count = take(), 0
  while true do
    local found = redis.call('ZRANGEBYSCORE', CONDEMNED_AT, '-inf', '(' .. before, 'LIMIT', 0, CHUNK)
    if #found == 0 then
      return tostring(count)
    end
    redis.call('ZREM', CONDEMNED_AT, unpack(found))
    redis.call('ZREM', CONDEMNED, unpack(found))
    count = count + #found
  end
end

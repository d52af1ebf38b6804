-- Point queries. ARGV: store ID, the query's name, its arguments.

-- A primary that was made a replica must still tell which of its commands it has lost.
local rejection = (ARGV[2] ~= 'applied' and replica()) or gate(ARGV[1])
if rejection then
  return rejection
end
local reads = {}

function reads.check()
  return frame({})
end

-- Return the time, followed by those of the given command IDs that have been applied.
function reads.applied(...)
  local found, withdrawn = {string.format('%.0f', now())}, frame({'withdrawn'})
  for _, id in ipairs({...}) do
    local reply = redis.call('GET', RESULT .. id)
    if reply and reply ~= withdrawn then
      found[#found + 1] = id
    end
  end
  return frame(found)
end

function reads.get(path)
  local id = id_at(path)
  return frame(id and {id, redis.call('GET', INODE .. id)} or {})
end

-- Return a frame with a blob's inline content, or an empty frame if there is none.
local function content_of(blob_id)
  return frame({redis.call('GET', CONTENT .. blob_id) or nil})
end

function reads.content(blob_id)
  return content_of(blob_id)
end

-- Return the file's inline content, if any, followed by the existing inodes along the path.
function reads.file(path)
  local ids, complete = ids_on(path)
  local found = records(ids)
  local first = complete and copies_of(parse(found[#ids]).blob)[1]
  local reply = {first and first.place == INLINE and content_of(first.id) or frame({})}
  for i, id in ipairs(ids) do
    reply[#reply + 1] = id
    reply[#reply + 1] = found[i]
  end
  return frame(reply)
end

function reads.by_id(id)
  local record = redis.call('GET', INODE .. id)
  local path = record and path_of(id)
  return frame(path and {path, record, id} or {})
end

function reads.by_blob(blob_id)
  local id = holder_of(blob_id) or second_part(BLOBS .. ERASURE, blob_id)
  return id and reads.by_id(id) or frame({})
end

function reads.link(hash)
  return frame({redis.call('HGET', LINKS, hash) or ''})
end

-- List the links to some inodes, as alternating hashes and records.
function reads.links_to(...)
  local reply = {}
  for _, id in ipairs({...}) do
    for _, hash in ipairs(redis.call('SMEMBERS', LINKS_OF .. id)) do
      reply[#reply + 1] = hash
      reply[#reply + 1] = redis.call('HGET', LINKS, hash)
    end
  end
  return frame(reply)
end

-- List a user's links by expiry time, or everyone's if the user is empty. The cursor `start` begins at the expiry time
-- `from`. Reply: the next cursor (empty at the end), then alternating hashes and records.
function reads.links_of(user, from, cursor)
  local first = tonumber(cursor) or redis.call('ZCOUNT', LINK_EXPIRY, '-inf', '(' .. from)
  local page = redis.call('ZRANGE', LINK_EXPIRY, first, first + CHUNK - 1)
  local reply = {#page == CHUNK and string.format('%.0f', first + CHUNK) or ''}
  for _, hash in ipairs(page) do
    local record = redis.call('HGET', LINKS, hash)
    local _, _, created_by = struct.unpack('>c24Hc0Hc0', record)
    if user == '' or created_by == user then
      reply[#reply + 1] = hash
      reply[#reply + 1] = record
    end
  end
  return frame(reply)
end

-- Return a page of the record table, in descending order if `reverse` is not empty.
function reads.records(first, last, limit, reverse)
  if reverse == '' then
    return frame(table_range(first, last, limit))
  end
  return frame(redis.call('ZREVRANGEBYLEX', TABLE, '(' .. last, '[' .. first, 'LIMIT', 0, limit))
end

-- Return the distinct keys of a range up to their last slash, with one lookup for each.
function reads.record_groups(first, last)
  local groups = {}
  local member = table_range(first, last, 1)[1]
  while member do
    local name = string.match((split(member)), '^(.*)/')
    groups[#groups + 1] = name .. '/'
    member = table_range(name .. '0', last, 1)[1]  -- '0' follows the slash
  end
  return frame(groups)
end

function reads.count_records(first, last)
  return frame({string.format('%.0f', redis.call('ZLEXCOUNT', TABLE, '[' .. first, '(' .. last))})
end

function reads.instances()
  return frame(redis.call('HGETALL', INSTANCES))
end

function reads.places()
  return frame(redis.call('SMEMBERS', PLACES))
end

function reads.statistics()
  local counts = redis.call('HMGET', STORE, 'files', 'directories', 'bytes', 'changes')
  for i = 1, 4 do
    counts[i] = counts[i] or '0'
  end
  counts[5] = tostring(redis.call('HLEN', LINKS))
  counts[6] = tostring(redis.call('HLEN', GARBAGE))
  return frame(counts)
end

return reads[ARGV[2]](unpack(ARGV, 3))

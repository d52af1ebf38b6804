-- Queries that return many items. ARGV: store ID, the query's name, its arguments.

local rejection = replica() or gate(ARGV[1])
if rejection then
  return rejection
end
local reads = {}

-- Return up to `limit` members of a sorted set between two lexicographic bounds.
local function range(key, first, last, limit)
  local found = {}
  for members in chunks(key, first, last, limit) do
    for i = 1, #members do
      found[#found + 1] = members[i]
    end
  end
  return found
end

-- Return the due entries of a queue with their records, oldest first.
local function due(queue, kept, until_at, limit)
  local reply = {}
  for offset = 0, limit - 1, CHUNK do
    local ids = redis.call('ZRANGEBYSCORE', queue, '-inf', until_at,
      'LIMIT', offset, math.min(CHUNK, limit - offset))
    if #ids == 0 then
      break
    end
    for i, record in ipairs(redis.call('HMGET', kept, unpack(ids))) do
      reply[#reply + 1] = ids[i]
      reply[#reply + 1] = record
    end
  end
  return frame(reply)
end

local function with_records(members, reply)
  local found = records(ids_of(members))
  for i, member in ipairs(members) do
    reply[#reply + 1] = member
    reply[#reply + 1] = found[i]
  end
  return reply
end

function reads.children(directory_id, after, limit)
  local path = path_of(directory_id)
  if not path or #path > MAX_PATH or string.sub(path, 1, 1) ~= '/' then
    return frame({''})
  end
  local members = range(CHILDREN .. directory_id, '[' .. after .. '\1', '+', tonumber(limit))
  return frame(with_records(members, {path}))
end

function reads.walk(directory, after, deepest, limit)
  local reply, top = {}, id_at(directory)
  if top then
    walk(top, directory, after, tonumber(deepest) or math.huge, tonumber(limit), function(path, id, record)
      reply[#reply + 1] = path .. '\0' .. id
      reply[#reply + 1] = record
    end)
  end
  return frame(reply)
end

function reads.walk_below(directory_id, after, limit)
  local reply = {}
  walk(directory_id, ELLIPSIS, after, math.huge, tonumber(limit), function(path, id, record)
    reply[#reply + 1] = path .. '\0' .. id
    reply[#reply + 1] = record
  end)
  return frame(reply)
end

function reads.chain(path)
  cursor = 3
  return (questions.chain())
end

function reads.garbage(place, until_at, limit)
  return due(GARBAGE_OF .. place, GARBAGE, until_at, tonumber(limit))
end

function reads.with_foreign_entries()
  local reply = {}
  for i = 3, #ARGV do
    if redis.call('EXISTS', FOREIGN .. ARGV[i]) == 1 then
      reply[#reply + 1] = ARGV[i]
    end
  end
  return frame(reply)
end

function reads.named(with_garbage)
  local reply = {}
  for i = 4, #ARGV do
    if holder_of(ARGV[i]) or (with_garbage == '1' and redis.call('HEXISTS', GARBAGE_BLOBS, ARGV[i]) == 1) then
      reply[#reply + 1] = ARGV[i]
    end
  end
  return frame(reply)
end

function reads.condemned(before_at, after, limit)
  limit = tonumber(limit)
  local reply = {}
  for ids in chunks(CONDEMNED, '(' .. after, '+') do
    for _, id in ipairs(ids) do
      if #reply >= limit then
        return frame(reply)
      end
      if tonumber(redis.call('ZSCORE', CONDEMNED_AT, id)) < tonumber(before_at) then
        reply[#reply + 1] = id
      end
    end
  end
  return frame(reply)
end

-- Return whether one member sorts before another, comparing bytewise.
local function precedes(one, other)
  local at = 1
  while string.byte(one, at) == string.byte(other, at) and at < #one do
    at = at + 1
  end
  return string.byte(one, at) < string.byte(other, at)
end

-- Merge sorted lists and return the first `limit` members.
local function merged(lists, limit)
  local at, found = {}, {}
  while #found < limit do
    local first
    for number, members in ipairs(lists) do
      local member = members[at[number] or 1]
      if member and (not first or precedes(member, lists[first][at[first] or 1])) then
        first = number
      end
    end
    if not first then
      break
    end
    local next_at = at[first] or 1
    found[#found + 1], at[first] = lists[first][next_at], next_at + 1
  end
  return found
end

-- Shorten an overlong path in the same way as callfs/paths.py.
local function shortened(path)
  local last = string.sub(path, -MAX_PATH)
  return #path == #last and path or ELLIPSIS .. string.sub(last, string.find(last, '/', 1, true), -1)
end

-- List the blobs in one placement, or in all, ordered by ID. Each comes with its file's path (empty in a removed
-- tree) and the blob part of the file's record.
function reads.blobs(after, limit, place)
  limit = tonumber(limit)
  local from = place == '' and redis.call('SMEMBERS', PLACES) or {place}
  local lists = {}
  for i, one in ipairs(from) do
    lists[i] = range(BLOBS .. one, '(' .. after .. '\1', '+', limit)
  end
  local reply, known = {}, {}
  local with = with_records(merged(lists, limit), {})
  for i = 1, #with, 2 do
    local inode = parse(with[i + 1])
    local above = known[inode.parent] or shortened(path_of(inode.parent) or '')
    known[inode.parent] = above
    reply[#reply + 1] = split(with[i])
    reply[#reply + 1] = above == '' and '' or (above == '/' and '' or above) .. '/' .. inode.name
    reply[#reply + 1] = inode.blob
  end
  return frame(reply)
end

return reads[ARGV[2]](ARGV[3], ARGV[4], ARGV[5], ARGV[6])

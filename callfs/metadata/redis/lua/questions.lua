-- The queries that supply facts to a decision. Each returns its result and a fingerprint of the parts that a
-- decision may depend on.

local cursor

local function take()
  cursor = cursor + 1
  return ARGV[cursor - 1]
end

local questions = {}

-- Return the existing inodes along a path. If the target is an existing directory, also return whether it has
-- entries and whether any of them is foreign.
--
-- The fingerprint covers the target's whole state and the identity and permissions of its ancestors. It omits their
-- timestamps, so concurrent writes to the same directory do not conflict. A target's generation increases whenever
-- an entry is added or removed, and the foreign entry count reflects all descendants, so a directory is never
-- removed based on stale facts.
function questions.chain()
  local ids, complete = ids_on(take())
  local marks, parts = {complete and 'there' or 'missing'}, {}
  for i, record in ipairs(records(ids)) do
    if not record then
      return error('the inode ' .. hex(ids[i]) .. ' has no record')
    end
    parts[#parts + 1] = ids[i]
    parts[#parts + 1] = record
    marks[#marks + 1] = ids[i] .. string.sub(record, (complete and i == #ids) and 17 or 25, 28)
  end
  if complete and is_directory(parts[#parts]) then
    local id = ids[#ids]
    local foreign = redis.call('EXISTS', FOREIGN .. id)
    parts[#parts + 1] = redis.call('EXISTS', CHILDREN .. id) .. ' ' .. foreign
    marks[#marks + 1] = foreign == 0 and 'own' or 'foreign'
  end
  return frame(parts), table.concat(marks)
end

-- Return an inode by ID, with its path.
function questions.inode()
  local id = take()
  local record = redis.call('GET', INODE .. id)
  local path = record and path_of(id)
  if not path then
    return frame({}), 'missing'
  end
  return frame({path, record}), path .. '\0' .. string.sub(record, 17, 28)
end

-- Return whether a node holds copies, and how much garbage is on its disk.
function questions.holdings()
  local place = take()
  local answer = redis.call('EXISTS', BLOBS .. place) .. ' ' .. redis.call('ZCARD', GARBAGE_OF .. place)
  return answer, answer
end

function questions.condemned()
  local answer = '0'
  for _ = 1, tonumber(take()) do
    if redis.call('ZSCORE', CONDEMNED, take()) then
      answer = '1'
    end
  end
  return answer, answer
end

function questions.link()
  local record = redis.call('HGET', LINKS, take()) or ''
  return record, record
end

-- Return the links to an inode, given its ID in hex: alternating token hashes and records, in no particular order.
function questions.links_of()
  local parts, marks = {}, {}
  for i, hash in ipairs(redis.call('SMEMBERS', LINKS_OF .. take())) do
    parts[2 * i - 1], parts[2 * i] = hash, redis.call('HGET', LINKS, hash)
    marks[i] = redis.sha1hex(hash .. parts[2 * i])
  end
  table.sort(marks)
  return frame(parts), table.concat(marks)
end

function questions.records()
  local first, last, limit = take(), take(), take()
  local answer = frame(table_range(first, last, limit))
  return answer, answer
end

-- Give an entry of a removed tree that has lost its record a directory's, so that it can be purged like any other.
local function restore_record(dir, member, id)
  local record = reparented(redis.call('GET', INODE .. ROOT), dir, string.sub(member, 1, -#id - 2))
  redis.call('DEL', INODE .. id) -- a script that starts with a deletion may write at maxmemory
  redis.call('SET', INODE .. id, record)
  redis.call('HINCRBY', STORE, 'directories', 1)
  return record
end

-- Return the first entries of a directory in a removed tree, and of each descendant that a purge of `limit` entries
-- visits: alternating directory IDs and pages. A page has alternating members and records.
function questions.removed_entries()
  local top, left, max_depth = take(), tonumber(take()), tonumber(take())
  local parts = {}
  local function visit(dir, depth)
    local members, page = page_after(CHILDREN .. dir, '', left), {}
    local ids = ids_of(members)
    for i, record in ipairs(records(ids)) do
      page[2 * i - 1], page[2 * i] = members[i], record or restore_record(dir, members[i], ids[i])
    end
    parts[#parts + 1] = dir
    parts[#parts + 1] = frame(page)
    for i, id in ipairs(ids) do
      if left > 0 and depth < max_depth and is_directory(page[2 * i]) then
        visit(id, depth + 1)
      end
      left = left - 1
    end
  end
  visit(top, 0)
  local answer = frame(parts)
  return answer, answer
end

function questions.instance()
  local record = redis.call('HGET', INSTANCES, take()) or ''
  return record, record
end

-- Return the ID of the unfinished import, or an empty string.
questions['import'] = function()
  local id = redis.call('HGET', STORE, 'import') or ''
  return id, id
end

-- Return whether the store contains only the root.
function questions.empty()
  local others = redis.call('EXISTS', CHILDREN .. ROOT, CHILDREN .. REMOVED, LINKS, GARBAGE, CONDEMNED, INSTANCES)
  local answer = others == 0 and '1' or '0'
  return answer, answer
end

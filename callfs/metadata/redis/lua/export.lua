-- Reads one page of an export.
--
-- ARGV: store ID, snapshot ID, record type, cursor and limit, followed by the part (for trees) or the blob IDs (for
-- contents). The types 'open' and 'close' manage the snapshot instead.
-- Reply: the number of changes that the snapshot does not hide, the next cursor (empty at the end), the IDs of
-- further tree parts, then each record's key and value.

local rejection = replica() or gate(ARGV[1])
if rejection then
  return rejection
end
local snapshot = table.remove(ARGV, 2)
if ARGV[2] == 'close' then
  return frame({close_snapshot(snapshot) and 'more' or ''})
elseif ARGV[2] == 'open' then
  open_snapshot(snapshot, {unpack(ARGV, 3)})
end
local changes = tonumber(redis.call('HGET', STORE, 'changes') or '0') - read_snapshot(snapshot)
local from, limit = ARGV[3], tonumber(ARGV[4])
local parts = {open = function() end}
local reply = {string.format('%.0f', changes), '', ''}

local function emit(key, record)
  reply[#reply + 1] = key
  reply[#reply + 1] = record
end

local function members(key)
  local page = page_after(key, from, limit)
  reply[2] = #page == limit and page[#page] or ''
  return page
end

-- Emit the descendants of a directory in path order.
local function tree(top, give_inode)
  reply[2], reply[3] = walk_part(top, ARGV[5], from, limit, give_inode)
end

function parts.inodes()
  if from == '' and ARGV[5] == '' then
    emit('/\0' .. ROOT, redis.call('GET', INODE .. ROOT))
  end
  tree(ROOT, function(path, id, record)
    emit(path .. '\0' .. id, record)
  end)
end

function parts.contents()
  for i = 5, #ARGV do
    emit(ARGV[i], redis.call('GET', CONTENT .. ARGV[i]) or '')
  end
end

-- Removed trees are exported as if they had already been purged: their blobs are garbage that is due immediately,
-- and their links are omitted.
function parts.removed()
  tree(REMOVED, function(_, _, record)
    for _, copy in ipairs(copies_of(parse(record).blob)) do
      if not is_stored_here(copy.place) then
        emit('0', garbage_record('0', copy.place, copy.id, copy.size, copy.sha256))
      end
    end
  end)
end

-- A cache of whether a directory is in a removed tree. It holds every 64th ancestor visited.
local removed = {[ROOT] = false, [REMOVED] = true}

-- Return whether an inode is in a removed tree. The ascent is unbounded.
local function is_removed(inode_id)
  if redis.call('EXISTS', CHILDREN .. REMOVED) == 0 then
    return false
  end
  local id, steps, passed = from_hex(inode_id), 0, {}
  while removed[id] == nil do
    local record = redis.call('GET', INODE .. id)
    if not record then
      return true
    end
    steps = steps + 1
    if steps % 64 == 0 then
      passed[#passed + 1] = id
      removed[id] = true -- provisional; ends the loop if a damaged store contains a cycle
    end
    id = parse(record).parent
  end
  for _, dir in ipairs(passed) do
    removed[dir] = removed[id]
  end
  return removed[id]
end

function parts.links()
  local first = tonumber(from) or 0
  local page = redis.call('ZRANGE', LINK_EXPIRY, first, first + limit - 1)
  for _, hash in ipairs(page) do
    local record = redis.call('HGET', LINKS, hash)
    if not is_removed(select(2, struct.unpack('>c24Hc0', record))) then
      emit(hash, record)
    end
  end
  reply[2] = #page == limit and string.format('%.0f', first + limit) or ''
end

-- Page by entry number. Most numbers may no longer exist.
function parts.garbage()
  local first = tonumber(from) or 1
  local last = tonumber(redis.call('HGET', STORE, 'next_garbage') or '0')
  local numbers = {}
  for number = first, math.min(last, first + limit - 1) do
    numbers[#numbers + 1] = string.format('%016.0f', number)
  end
  for _, number in ipairs(numbers) do
    local record = redis.call('HGET', GARBAGE, number)
    if record then
      emit(number, record)
    end
  end
  reply[2] = first + limit <= last and string.format('%.0f', first + limit) or ''
end

function parts.condemned()
  for _, blob_id in ipairs(members(CONDEMNED)) do
    emit(blob_id, string.format('%.0f', tonumber(redis.call('ZSCORE', CONDEMNED_AT, blob_id))))
  end
end

function parts.instances()
  local found = redis.call('HGETALL', INSTANCES)
  for i = 1, #found, 2 do
    emit(found[i], found[i + 1])
  end
end

-- The cursor is the first key of the page, and the part is the end of the range.
function parts.records()
  local page = table_range(from, ARGV[5], limit)
  for _, member in ipairs(page) do
    emit(split(member))
  end
  reply[2] = #page == limit and split(page[#page]) .. '\1' or ''
end

parts[ARGV[2]]()
return frame(reply)

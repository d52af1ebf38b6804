-- Runs one step of the consistency check.
--
-- ARGV: store ID, what to check, cursor, limit, and the placement (for blobs) or the part (for trees).
-- Reply: the next cursor (empty at the end), the IDs of further tree parts, the numbers of files, directories and
-- bytes seen, then the findings.

local rejection = replica() or gate(ARGV[1])
if rejection then
  return rejection
end
local what, from, limit = ARGV[2], ARGV[3], tonumber(ARGV[4])
-- Maximum number of directory entries checked in one step, even if they are all in one directory.
local entries_left = 20000
local seen = {files = 0, directories = 0, bytes = 0}
local findings = {}

local function found(sentence, ...)
  findings[#findings + 1] = string.format(sentence, ...)
end

local function is_member(key, member)
  return redis.call('ZSCORE', key, member) ~= false
end

-- Tree checks: the totals, and the blobs of files.

local function has_content(blob_id, size)
  local key = CONTENT .. blob_id
  if #blob_id == 26 and blob_id >= '1' then  -- encrypted; see callfs.model.encrypted_size
    size = 56 + size + 16 * (math.floor(size / 16384) + 1)
  end
  return redis.call('EXISTS', key) == 1 and redis.call('STRLEN', key) == size
end

local function check_file(path, id, inode)
  local copies, size = copies_of(inode.blob)
  seen.files, seen.bytes = seen.files + 1, seen.bytes + size
  if #copies == 0 then
    found('the file %s has no blob', path)
  end
  for _, copy in ipairs(copies) do
    local is_known = copy.place == ERASURE or redis.call('SISMEMBER', PLACES, copy.place) == 1
    if not is_known or not is_member(BLOBS .. copy.place, copy.id .. '\0' .. id) then
      found('the blob %s of %s is missing from the blob index of %s', copy.id, path, copy.place)
    end
    if copy.place == INLINE and not has_content(copy.id, size) then
      found('the inline content of the file %s is missing from the metadata store', string.upper(hex(id)))
    end
    if copy.place == ERASURE and redis.call('EXISTS', CONTENT .. copy.id) == 0 then
      found('the shard checksums of the file %s are missing from the metadata store', string.upper(hex(id)))
    end
    if redis.call('HEXISTS', GARBAGE_BLOBS, copy.id) == 1 then
      found('the blob %s is referenced and queued as garbage', copy.id)
    end
  end
end

local function check_tree(top)
  return walk_part(top, ARGV[5], from, limit, function(path, id, record)
    local inode = parse(record)
    if not inode.directory then
      check_file(path, id, inode)
      return
    end
    seen.directories = seen.directories + 1
    if inode.blob ~= '' then
      found('the directory %s has a blob', path)
    end
  end)
end

-- Inode checks, in no particular order: each inode's position in the tree, and each directory's entries and counts.

-- Maximum number of ancestors visited in one step, which is enough for a normal tree. Beyond this limit, an
-- unreachable cycle is detected only through the totals.
local steps_left = 20000

-- Return ROOT or REMOVED, whichever a directory is below. Return false if it is unreachable, and nil if that could
-- not be determined. `known` caches the results for directories already visited.
local function top_of(id, known)
  local ancestors, top = {}, nil
  while id ~= ROOT and id ~= REMOVED and known[id] == nil do
    if steps_left == 0 then
      for _, below in ipairs(ancestors) do
        known[below] = nil
      end
      return redis.call('EXISTS', CHILDREN .. REMOVED) == 0 and ROOT or nil
    end
    steps_left = steps_left - 1
    local record = redis.call('GET', INODE .. id)
    known[id] = false -- also ends the loop on a cycle
    ancestors[#ancestors + 1] = id
    if not record then
      break
    end
    id = parse(record).parent
  end
  top = (id == ROOT or id == REMOVED) and id or known[id]
  for _, below in ipairs(ancestors) do
    known[below] = top
  end
  return top
end

local function check_place(id, inode, known)
  local above = inode.parent ~= REMOVED and redis.call('GET', INODE .. inode.parent)
  if id == ROOT then
    return
  elseif not above and inode.parent ~= REMOVED then
    found('the parent of the inode %s is missing', hex(id))
  elseif above and not is_directory(above) then
    found('the parent of the inode %s is a file', hex(id))
  elseif not is_member(CHILDREN .. inode.parent, inode.name .. '\0' .. id) or top_of(inode.parent, known) == false then
    found("the inode %s can't be reached from the root", hex(id))
  end
end

-- Check a batch of directory entries and add the foreign ones to the counts in `foreign`.
local function check_entries(id, owner, members, foreign)
  local ids = ids_of(members)
  for i, record in ipairs(records(ids)) do
    local entry = record and parse(record)
    if not entry or entry.parent ~= id or entry.name ~= split(members[i]) then
      found('the directory %s has a dangling entry %s', hex(id), (split(members[i])))
    else
      local counted = counted_as(ids[i], entry)
      if counted ~= owner then
        foreign[counted] = (foreign[counted] or 0) + 1
      end
    end
  end
end

local function is_count(id, foreign)
  local left = redis.call('HLEN', FOREIGN .. id)
  for owner, count in pairs(foreign) do
    left = left - 1
    if tonumber(redis.call('HGET', FOREIGN .. id, owner) or '0') ~= count then
      return false
    end
  end
  return left == 0
end

-- Continue checking a directory. If that takes several steps, its counts are verified only if nothing in the store
-- changed in between.
local function check_directory(state)
  local id = state.directories[#state.directories]
  local record, changes = redis.call('GET', INODE .. id), redis.call('HGET', STORE, 'changes') or '0'
  local foreign, before = state.foreign or {}, state.changes or changes
  for members in chunks(CHILDREN .. id, state.after or '-', '+', entries_left) do
    check_entries(id, record and parse(record).owner, members, foreign)
    entries_left, state.after = entries_left - #members, '(' .. members[#members]
  end
  if entries_left == 0 then
    state.foreign, state.changes = foreign, before
    return
  end
  -- The purge does not maintain the counts, so skip removed trees.
  if record and before == changes and not is_count(id, foreign) and top_of(id, {}) == ROOT then
    found('the count of foreign entries in the directory %s is wrong', hex(id))
  end
  state.directories[#state.directories], state.foreign, state.changes, state.after = nil, nil, nil, nil
end

local function scan(state)
  local scanned, known = redis.call('SCAN', state.scan, 'COUNT', limit), {}
  for _, key in ipairs(scanned[2]) do
    local blob_id = string.sub(key, 1, #CONTENT) == CONTENT and string.sub(key, #CONTENT + 1)
    if blob_id and not second_part(BLOBS .. INLINE, blob_id) and not second_part(BLOBS .. ERASURE, blob_id) then
      found('the inline data %s in the metadata store belongs to no file', blob_id)
    end
    local id = #key == #INODE + #ROOT and string.sub(key, 1, #INODE) == INODE and string.sub(key, #INODE + 1)
    local record = id and redis.call('GET', key)
    if record then
      local inode = parse(record)
      check_place(id, inode, known)
      if inode.directory then
        state.directories[#state.directories + 1] = id
      end
    end
  end
  state.scan = scanned[1]
end

local function check_inodes()
  local state = from == '' and {scan = '0', directories = {}} or cmsgpack.unpack(from)
  if #state.directories == 0 then
    scan(state)
  end
  while #state.directories > 0 and entries_left > 0 do
    check_directory(state)
  end
  return state.scan == '0' and #state.directories == 0 and '' or cmsgpack.pack(state)
end

-- Index checks, one entry at a time.

local lists = {}

function lists.blobs(member)
  local blob_id, inode_id = split(member)
  local record = redis.call('GET', INODE .. inode_id)
  for _, copy in ipairs(record and copies_of(parse(record).blob) or {}) do
    if copy.id == blob_id and copy.place == ARGV[5] then
      return
    end
  end
  found('the blob %s is in the blob index of %s, but no file references it there', blob_id, ARGV[5])
end

function lists.links(hash)
  local link = redis.call('HGET', LINKS, hash)
  local _, inode_id, _, at = struct.unpack('>c24Hc0Hc0', link or string.rep('\0', 28))
  local record = redis.call('GET', INODE .. from_hex(inode_id))
  -- Trailing data holds the link's terms. Only links that allow more than one download of a file have them.
  if not record or (is_directory(record) and at > #link) then
    found('the link %s belongs to no file', string.upper(hex(hash)))
  end
end

local function check_list()
  local page, resume_at
  if what == 'links' then
    local first = tonumber(from) or 0
    page = redis.call('ZRANGE', LINK_EXPIRY, first, first + limit - 1)
    resume_at = tostring(first + #page)
  else
    page = page_after(BLOBS .. ARGV[5], from, limit)
    resume_at = page[#page]
  end
  for _, member in ipairs(page) do
    lists[what](member)
  end
  return #page == limit and resume_at or ''
end

if what == 'tree' and from == '' and ARGV[5] == '' then
  seen.directories = 1
  if redis.call('EXISTS', INODE .. ROOT) == 0 then
    found('the root is missing')
  end
elseif what == 'links' and from == '' and redis.call('HLEN', LINKS) ~= redis.call('ZCARD', LINK_EXPIRY) then
  found('the link expiry index is incomplete')
end
local resume_at, parts
if what == 'tree' or what == 'removed' then
  resume_at, parts = check_tree(what == 'tree' and ROOT or REMOVED)
else
  resume_at = what == 'inodes' and check_inodes() or check_list()
end
local reply = {resume_at, parts or '', tostring(seen.files), tostring(seen.directories), string.format('%.0f', seen.bytes)}
for _, sentence in ipairs(findings) do
  reply[#reply + 1] = sentence
end
return frame(reply)

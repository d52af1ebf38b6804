-- Effects on directory entries and inodes.
--
-- A directory entry is foreign if it belongs to another user or is itself a directory with foreign entries; see
-- callfs/metadata/decisions/foreign_entries.py. Foreign entries are counted here instead of in the decisions, so
-- that concurrent writes to one directory do not conflict, and so that upgrades and imports maintain the counts as
-- they go. The counts are per owner, so a directory's owner can change without a scan of its entries.

local owners = {}

local function owner_of(id)
  owners[id] = owners[id] or parse(redis.call('GET', INODE .. id)).owner
  return owners[id]
end

-- Update a directory's foreign entry counts when an entry is added, removed or changed. `before` and `after` are
-- the owners that the entry is counted under, or nil if it does not exist. The update propagates to the parent only
-- when a directory gains its first foreign entry or loses its last.
local function count_entry(id, before, after)
  while id ~= REMOVED do
    local owner, foreign = owner_of(id), FOREIGN .. id
    before, after = before or owner, after or owner
    if before == after then
      return
    end
    local had = redis.call('EXISTS', foreign) == 1
    if before ~= owner and redis.call('HINCRBY', foreign, before, -1) == 0 then
      redis.call('HDEL', foreign, before)
    end
    if after ~= owner then
      redis.call('HINCRBY', foreign, after, 1)
    end
    local has = redis.call('EXISTS', foreign) == 1
    if id == ROOT or had == has then
      return
    end
    before, after = had and MIXED or owner, has and MIXED or owner
    id = parse(redis.call('GET', INODE .. id)).parent
  end
end

-- Update the counts for a change of owner: the new owner's entries stop being foreign, and the old owner's start.
local function chown_directory(id, old_owner, new_owner)
  local own = redis.call('ZCARD', CHILDREN .. id)
  for _, count in ipairs(redis.call('HVALS', FOREIGN .. id)) do
    own = own - tonumber(count)
  end
  if own > 0 then
    redis.call('HSET', FOREIGN .. id, old_owner, own)
  end
  redis.call('HDEL', FOREIGN .. id, new_owner)
end

-- Delete an inode that has no entries and has already been unlinked from its parent.
local function drop_inode(id, inode, local_at, remote_at)
  redis.call('DEL', INODE .. id)
  if inode.directory then
    counts.directories = counts.directories - 1
    redis.call('UNLINK', FOREIGN .. id)
  else
    counts.files = counts.files - 1
    discard_blob(id, inode.blob, local_at, remote_at)
  end
  drop_links_of(id)
end

-- Move a directory entry directly below `top`, the root of a purge, and rename it to its ID.
local function lift(top, dir, member, id, record)
  local name = hex(id)
  redis.call('ZREM', CHILDREN .. dir, member)
  redis.call('ZADD', CHILDREN .. top, 0, name .. '\0' .. id)
  if record then
    redis.call('SET', INODE .. id, reparented(record, top, name))
  end
end

function effects.touch()
  local id, timestamps = take(), take()
  local generation = struct.unpack('>i8', redis.call('GETRANGE', INODE .. id, 16, 23))
  redis.call('SETRANGE', INODE .. id, 0, timestamps .. struct.pack('>i8', generation + 1))
end

function effects.add()
  local id, record = take(), take()
  local inode = parse(record)
  redis.call('ZADD', CHILDREN .. inode.parent, 0, inode.name .. '\0' .. id)
  redis.call('SET', INODE .. id, record)
  local kind = inode.directory and 'directories' or 'files'
  counts[kind] = counts[kind] + 1
  add_blob(id, inode.blob)
  count_entry(inode.parent, nil, counted_as(id, inode))
end

-- The new record has no blob and no version. The blob is kept and the version is incremented.
function effects.change()
  local id, record = take(), take()
  local old, new = parse(redis.call('GET', INODE .. id)), parse(record)
  local has_moved, is_given = old.parent ~= new.parent or old.name ~= new.name, old.owner ~= new.owner
  local before = counted_as(id, old)
  if has_moved then
    redis.call('ZREM', CHILDREN .. old.parent, old.name .. '\0' .. id)
    redis.call('ZADD', CHILDREN .. new.parent, 0, new.name .. '\0' .. id)
  end
  local version = struct.pack('>I4', (old.version + 1) % 4294967296)
  redis.call('SET', INODE .. id, string.sub(record, 1, 24) .. version .. string.sub(record, 29) .. old.blob)
  owners[id] = new.owner
  if is_given and new.directory then
    chown_directory(id, old.owner, new.owner)
  end
  if (has_moved or is_given) and id ~= ROOT then
    count_entry(old.parent, before, nil)
    count_entry(new.parent, nil, counted_as(id, new))
  end
end

function effects.remove()
  local id, local_at, remote_at = take(), take(), take()
  local inode = parse(redis.call('GET', INODE .. id))
  local before = counted_as(id, inode)
  redis.call('ZREM', CHILDREN .. inode.parent, inode.name .. '\0' .. id)
  drop_inode(id, inode, local_at, remote_at)
  count_entry(inode.parent, before, nil)
end

-- Detach a tree by moving it below REMOVED.
function effects.detach()
  local id = take()
  local record = redis.call('GET', INODE .. id)
  local inode = parse(record)
  local before = counted_as(id, inode)
  lift(REMOVED, inode.parent, inode.name .. '\0' .. id, id, record)
  count_entry(inode.parent, before, nil)
end

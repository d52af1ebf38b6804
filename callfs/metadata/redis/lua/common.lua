-- Code shared by all scripts: key names, record and reply formats, and the store identity check.
--
-- KEYS[1] is the common prefix of all keys and contains their single hash tag. Strings compare bytewise only in
-- sorted sets whose scores are all 0, because Lua's own comparison follows the server's locale. Names contain no
-- byte below 0x20, so the terminator "\0" sorts before any continuation of a name.
--
-- An inode ID is 16 bytes. Links store it as 32 hex digits.

-- Redis expects scripts to use only the keys passed to them. These scripts discover their keys while they run, so
-- they receive the prefix instead. This works on a single server, but not on one that enforces the rule, such as
-- Dragonfly.
local base = KEYS[1]
local STORE = base .. 'store'            -- hash: metadata_id, format, changes, import, next_garbage,
                                         -- files, directories, bytes
local INODE = base .. 'i:'               -- + inode id: the record
local CHILDREN = base .. 'c:'            -- + inode id, sorted set: name \0 inode id
local FOREIGN = base .. 'f:'             -- + inode id, hash: owner -> number of foreign entries in the directory
local BLOBS = base .. 'b:'               -- + placement, sorted set: blob id \0 inode id
local CONTENT = base .. 't:'             -- + blob id: inline content, or the checksums of an erasure-coded file
local PLACES = base .. 'places'          -- set: the placements that hold or have held blobs
local LINKS = base .. 'links'            -- hash: token hash -> record
local LINKS_OF = base .. 'lo:'           -- + inode id in hex, set: token hashes
local LINK_EXPIRY = base .. 'links:expiry' -- sorted by expiry time: token hash
local LINK_USE = base .. 'links:use'     -- sorted by time of use: token hash
local GARBAGE = base .. 'garbage'        -- hash: number -> record
local GARBAGE_BLOBS = base .. 'garbage:blobs' -- hash: blob id -> number
local GARBAGE_OF = base .. 'g:'          -- + placement, sorted by due time: number, 16 digits
local CONDEMNED = base .. 'condemned'    -- sorted set: blob id
local CONDEMNED_AT = base .. 'condemned:at' -- sorted by timestamp: blob id
local INSTANCES = base .. 'instances'    -- hash: instance id -> record
local TABLE = base .. 'records'          -- sorted set, the record table: key \0 value
local RESULT = base .. 'r:'              -- + command id: the stored reply, kept for an hour
local TURN = base .. 'turn'              -- the token of the command that holds the exclusive turn, if any

local ROOT = string.rep('\0', 16)
-- The parent of removed trees. No path leads to it. It has entries but no record.
local REMOVED = string.rep('\255', 16)

local CHUNK = 500
-- Moves can nest trees to any depth. These limits on path length and on ancestors followed match callfs/paths.py.
local MAX_PATH, MAX_ANCESTOR_DEPTH = 4096, 4096
local ELLIPSIS = '...'

-- Encode a list of strings as one string: the count, each length, then the concatenated strings.
local function frame(parts)
  local lengths = {struct.pack('>I4', #parts)}
  for i = 1, #parts do
    lengths[i + 1] = struct.pack('>I4', #parts[i])
  end
  return table.concat(lengths) .. table.concat(parts)
end

-- Return an error if this server is a replica, because reads must be linearizable. The probe deletes a nonexistent
-- key, which a replica rejects and a primary ignores.
-- Do not call this from a script that writes. The probe would count as the script's first write, after which Redis
-- no longer rejects writes when it is out of memory.
local function replica()
  local probe = redis.pcall('DEL', base .. 'nothing')
  if type(probe) == 'table' and probe.err and string.find(probe.err, 'READONLY', 1, true) then
    return {err = 'READONLY this server is a replica'}
  end
  return nil
end

-- Return an error unless the store has the expected identity. The identity differs if the server lost its data or
-- holds another store, and during an upgrade.
local function gate(store_id)
  if redis.call('HGET', STORE, 'metadata_id') ~= store_id then
    return {err = 'FOREIGN the store ID is missing or does not match'}
  end
  return nil
end

local function now()
  local time = redis.call('TIME')
  return tonumber(time[1]) * 1000000 + tonumber(time[2])
end

-- Decode an inode record: mtime, ctime, generation, version, kind (1 for a directory), parent, name, owner, the
-- remaining fields, and the blob. The remaining fields have a two-byte length prefix. A prefix of 65535 means that
-- the length is in the next four bytes.
-- The version increases when anything other than the timestamps and the generation changes.
local function parse(record)
  local _, _, generation, version, kind, parent, name, owner, length, at =
    struct.unpack('>i8i8i8I4BBc0Bc0Hc0H', record)
  if length == 65535 then
    length, at = struct.unpack('>I4', record, at)
  end
  at = at + length
  return {
    generation = generation, version = version, directory = kind == 1,
    parent = parent, name = name, owner = owner, blob_at = at, blob = string.sub(record, at),
  }
end

-- Return a record with another parent and name.
local function reparented(record, parent, name)
  local inode = parse(record)
  local rest = string.sub(record, 32 + #inode.parent + #inode.name)
  return string.sub(record, 1, 29) .. struct.pack('>Bc0Bc0', #parent, parent, #name, name) .. rest
end

local function is_directory(record)
  return string.byte(record, 29) == 1
end

-- An entry is counted in its directory under its owner. A directory that has foreign entries itself is counted
-- under MIXED, which is foreign to every owner.
local MIXED = ''

local function counted_as(id, inode)
  return inode.directory and redis.call('EXISTS', FOREIGN .. id) == 1 and MIXED or inode.owner
end

-- Decode the blob part of a record: size, digest, and each copy's placement and ID. Erasure-coded content has a
-- single copy, in a placement that holds no data. It is followed by the shard layout and each shard's index,
-- placement, ID, size and digest.
local function copies_of(blob)
  if blob == '' then
    return {}, 0, ''
  end
  local size, sha256, count, at = struct.unpack('>i8Bc0B', blob)
  local copies = {}
  for i = 1, count do
    local place, id, next_at = struct.unpack('>Hc0Bc0', blob, at)
    copies[i] = {place = place, id = id, size = size, sha256 = sha256}
    at = next_at
  end
  if at <= #blob then
    local _, _, _, shards, next_at = struct.unpack('>i8BBH', blob, at)
    at = next_at
    for _ = 1, shards do
      local _, place, id, shard_size, digest, after = struct.unpack('>BHc0Bc0i8Bc0', blob, at)
      copies[#copies + 1] = {place = place, id = id, size = shard_size, sha256 = digest, is_shard = true}
      at = after
    end
  end
  return copies, size
end

local function garbage_record(at, place, blob_id, size, sha256)
  return struct.pack('>Hc0Hc0Hc0i8Hc0', #at, at, #place, place, #blob_id, blob_id, size, #sha256, sha256)
end

-- The placement of inline content. The content is stored in its own key, created and deleted with the inode.
local INLINE = 'inline'
-- The placement of erasure-coded content as a whole. It holds no data. The content is listed there because of its
-- checksums, which are stored in the same kind of key as inline content.
local ERASURE = 'erasure'

local function is_stored_here(place)
  return place == INLINE or place == ERASURE
end

local function is_local(place)
  return string.sub(place, 1, 8) == 'localfs:'
end

local function hex(id)
  return (string.gsub(id, '.', function(byte)
    return string.format('%02x', string.byte(byte))
  end))
end

local function from_hex(text)
  return (string.gsub(text, '..', function(digits)
    return string.char(tonumber(digits, 16))
  end))
end

-- Look up a string in a sorted set of two-part members. Return the second part of the member that starts with it.
local function second_part(key, first)
  local found = redis.call('ZRANGEBYLEX', key, '[' .. first .. '\0', '(' .. first .. '\1', 'LIMIT', 0, 1)
  return found[1] and string.sub(found[1], #first + 2)
end

-- Return the ID of the directory entry with the given name.
local function child_of(dir, name)
  return second_part(CHILDREN .. dir, name)
end

-- Return the IDs of the existing components of a path, starting with the root, and whether the whole path exists.
local function ids_on(path)
  local ids = {ROOT}
  for name in string.gmatch(path, '[^/]+') do
    local id = child_of(ids[#ids], name)
    if not id then
      return ids, false
    end
    ids[#ids + 1] = id
  end
  return ids, true
end

local function id_at(path)
  local ids, complete = ids_on(path)
  return complete and ids[#ids]
end

-- A cache of the ancestors read by path_of, and the remaining budget of reads. The cache cannot go stale, because
-- no script resolves a path after it has changed a name.
local ancestor_cache, reads_left = {}, 32 * MAX_ANCESTOR_DEPTH

-- Build an inode's path from its own name and those of its ancestors. The start of the path is replaced by ELLIPSIS if
-- the root is too far up. Return nil if the inode was removed.
local function path_of(id)
  local names = {}
  while id ~= ROOT and id ~= REMOVED and #names < MAX_ANCESTOR_DEPTH and reads_left > 0 do
    local inode = ancestor_cache[id]
    if not inode then
      local record = redis.call('GET', INODE .. id)
      if not record then
        return nil
      end
      local parsed = parse(record)
      inode = {name = parsed.name, parent = parsed.parent}
      ancestor_cache[id], reads_left = inode, reads_left - 1
    end
    names[#names + 1] = inode.name
    id = inode.parent
  end
  if id == REMOVED then
    return nil
  end
  for i = 1, math.floor(#names / 2) do
    names[i], names[#names + 1 - i] = names[#names + 1 - i], names[i]
  end
  return (id == ROOT and '/' or ELLIPSIS .. '/') .. table.concat(names, '/')
end

-- Iterate in chunks over the members of a sorted set between two lexicographic bounds, up to an optional limit. The
-- caller may remove a chunk's members before it fetches the next chunk.
local function chunks(key, first, last, limit)
  local left = limit or math.huge
  return function()
    if left <= 0 then
      return nil
    end
    local members = redis.call('ZRANGEBYLEX', key, first, last, 'LIMIT', 0, math.min(CHUNK, left))
    if #members == 0 then
      return nil
    end
    first, left = '(' .. members[#members], left - #members
    return members
  end
end

-- Return a page of a sorted set in lexicographic order, after the given member or from the start if it is empty.
local function page_after(key, member, limit)
  return redis.call('ZRANGEBYLEX', key, member == '' and '-' or '(' .. member, '+', 'LIMIT', 0, limit)
end

-- holder_of returns the ID of the file that references a blob, even in a removed tree, or nil if there is none.
local places

local function holder_of(blob_id)
  places = places or redis.call('SMEMBERS', PLACES)
  for i, place in ipairs(places) do
    local id = second_part(BLOBS .. place, blob_id)
    if id then
      -- Blobs that are looked up together usually share a placement, so try this one first next time.
      places[1], places[i] = place, places[1]
      return id
    end
  end
  return nil
end

-- Return up to `limit` members of the record table, with keys from `first` (inclusive) to `last` (exclusive).
local function table_range(first, last, limit)
  return redis.call('ZRANGEBYLEX', TABLE, '[' .. first, '(' .. last, 'LIMIT', 0, limit)
end

-- Split a member into its two parts.
local function split(member)
  local at = string.find(member, '\0', 1, true)
  return string.sub(member, 1, at - 1), string.sub(member, at + 1)
end

local function ids_of(members)
  local ids = {}
  for i, member in ipairs(members) do
    ids[i] = string.sub(member, string.find(member, '\0', 1, true) + 1)
  end
  return ids
end

-- Return the records of the given inodes, with false for each missing one.
local function records(ids)
  local found = {}
  for start = 1, #ids, CHUNK do
    local keys = {}
    for i = start, math.min(start + CHUNK - 1, #ids) do
      keys[#keys + 1] = INODE .. ids[i]
    end
    for _, record in ipairs(redis.call('MGET', unpack(keys))) do
      found[#found + 1] = record
    end
  end
  return found
end

-- Copy-on-write snapshots, which give an export one consistent view while commands continue.
--
-- While a snapshot is open, a command saves each key that exports read before it first changes that key. The export
-- reads the saved key in place of the current one. Both work by replacing `redis`, which is a local variable in
-- these scripts. The exported part of the record table is saved in advance, because every command changes the rest.
--
-- A snapshot counts the commands that honored it. If the store counted more, the snapshot has expired, and the
-- export fails.

local SNAPSHOTS = base .. 'snapshots'          -- sorted by expiry time: snapshot id
local HONORED = base .. 'snapshots:honored'    -- hash: snapshot id -> number of commands
local SAVED = base .. 's:'                     -- + snapshot id, set: the saved keys, including nonexistent ones
local SNAPSHOT_MICROSECONDS = 300000000

local server = redis
local MANY_KEYS = {DEL = true, UNLINK = true, MGET = true, EXISTS = true}

local function saved_key(snapshot, key)
  return SAVED .. snapshot .. ':' .. string.sub(key, #base + 1)
end

local function extend(snapshot)
  return server.pcall('ZADD', SNAPSHOTS, string.format('%.0f', now() + SNAPSHOT_MICROSECONDS), snapshot)
end

-- Route all later calls through `intercept`, which receives the command and a key, and returns the key to use.
local function intercept_keys(intercept)
  local function call(command, ...)
    local args = {...}
    for i = 1, MANY_KEYS[command] and #args or math.min(#args, 1) do
      args[i] = intercept(command, args[i], args[2])
    end
    return server.call(command, unpack(args))
  end
  redis = setmetatable({call = call}, {__index = server})
end

local function copy_key(from, to)
  local kind = server.call('TYPE', from).ok
  if kind == 'string' then
    server.call('SET', to, server.call('GET', from))
  elseif kind == 'zset' then
    server.call('ZUNIONSTORE', to, 1, from)
  elseif kind == 'hash' then
    local fields = server.call('HGETALL', from)
    for i = 1, #fields, CHUNK do
      server.call('HSET', to, unpack(fields, i, math.min(i + CHUNK - 1, #fields)))
    end
  end
end

-- Make this script's writes preserve the open snapshots.
local function honor_snapshots()
  local open = server.call('EXISTS', SNAPSHOTS) == 1
    and server.call('ZRANGEBYSCORE', SNAPSHOTS, string.format('%.0f', now()), '+inf')
  if not open or #open == 0 then
    return
  end
  local writes, exported = {}, {}
  for name in string.gmatch('DEL UNLINK SET SETRANGE HSET HDEL HINCRBY ZADD ZREM ZREMRANGEBYLEX', '%S+') do
    writes[name] = true
  end
  for _, key in ipairs({INODE, CHILDREN, CONTENT, LINKS, LINK_EXPIRY, GARBAGE, CONDEMNED, CONDEMNED_AT, INSTANCES}) do
    exported[key] = true
  end
  intercept_keys(function(command, key, field)
    for _, snapshot in ipairs(writes[command] and open or {}) do
      if key == STORE and field == 'changes' then
        server.call('HINCRBY', HONORED, snapshot, 1)
      elseif (exported[key] or exported[string.sub(key, 1, #INODE)])
        and server.call('SADD', SAVED .. snapshot, key) == 1 then
        copy_key(key, saved_key(snapshot, key))
      end
    end
    return key
  end)
end

-- Open a snapshot, unless the user may not write. `ranges` has the bounds of the exported records.
local function open_snapshot(snapshot, ranges)
  if server.call('HEXISTS', HONORED, snapshot) == 1 or type(extend(snapshot)) == 'table' then
    return
  end
  server.call('HSET', HONORED, snapshot, 0)
  server.call('SADD', SAVED .. snapshot, TABLE)
  for i = 1, #ranges, 2 do
    for _, member in ipairs(server.call('ZRANGEBYLEX', TABLE, '[' .. ranges[i], '(' .. ranges[i + 1])) do
      server.call('ZADD', saved_key(snapshot, TABLE), 0, member)
    end
  end
end

-- Make this script read from a snapshot, if it is open. Return the number of commands that honored it.
local function read_snapshot(snapshot)
  local honored = server.call('HGET', HONORED, snapshot)
  if honored then
    extend(snapshot)
    intercept_keys(function(_, key)
      return server.call('SISMEMBER', SAVED .. snapshot, key) == 1 and saved_key(snapshot, key) or key
    end)
  end
  return tonumber(honored or '0')
end

-- Close a snapshot, and delete some keys of a closed or expired one. Return whether any may remain.
local function close_snapshot(snapshot)
  if server.call('HEXISTS', HONORED, snapshot) == 1 then
    server.call('ZADD', SNAPSHOTS, 0, snapshot)
  end
  local closed = server.call('ZRANGEBYSCORE', SNAPSHOTS, 0, string.format('(%.0f', now()), 'LIMIT', 0, 1)[1]
  if closed then
    server.call('HDEL', HONORED, closed)
    local keys = server.call('SPOP', SAVED .. closed, CHUNK)
    for _, key in ipairs(keys) do
      server.call('UNLINK', saved_key(closed, key))
    end
    if #keys == 0 then
      server.call('ZREM', SNAPSHOTS, closed)
    end
  end
  return closed ~= nil
end

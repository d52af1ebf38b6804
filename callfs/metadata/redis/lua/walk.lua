-- Walks a directory tree in bytewise path order, in constant memory. The algorithm is explained in
-- callfs/metadata/sql/walk.py. The walk does not descend into directories whose path is too long.

-- Return the state for reading a directory from a lower bound. `owed` holds the subdirectories whose entries have
-- not been visited yet. Only the length of the path, including a trailing slash, is stored, because one string per
-- level would need memory quadratic in the depth.
local function dir_from(id, length, depth, first)
  return {id = id, length = length, depth = depth, first = first, members = {}, records = {}, at = 1, asked = 64, deferred = {}}
end

-- Return whether a name extends a sibling directory's name and sorts before that directory's entries.
local function is_beside(name, dir)
  return string.sub(name, 1, #dir) == dir and string.byte(name, #dir + 1) < 47
end

-- Return the next entry of a directory without consuming it.
local function upcoming(dir, left)
  if dir.at > #dir.members and not dir.complete then
    local asked = math.min(dir.asked, left)
    dir.members = redis.call('ZRANGEBYLEX', CHILDREN .. dir.id, dir.first, '+', 'LIMIT', 0, asked)
    dir.records, dir.at = records(ids_of(dir.members)), 1
    dir.complete = #dir.members < asked
    dir.asked = math.min(2 * dir.asked, CHUNK)
    dir.first = dir.members[1] and '(' .. dir.members[#dir.members]
  end
  return dir.members[dir.at], dir.records[dir.at]
end

-- Rebuild the stack of directories from the top to the parent of `after`, as it was just after that path was
-- visited. Also return a string that has each directory's path as a prefix.
local function resumed(top, prefix, depth, after, deepest)
  if string.sub(after, 1, #prefix) ~= prefix or #after == #prefix then
    return {dir_from(top, #prefix, depth, '-')}, prefix
  end
  local stack, from = {}, #prefix + 1
  while top do
    local slash = string.find(after, '/', from, true)
    local name = string.sub(after, from, slash and slash - 1)
    -- In an ancestor, the walk was already inside `name`, so everything before "name/" has been visited.
    local dir = dir_from(top, from - 1, depth, '[' .. name .. (slash and '/' or '\1'))
    stack[#stack + 1] = dir
    if depth + 1 >= deepest then
      break
    end
    for stop = 1, #name do
      local is_complete = stop == #name
      if is_complete and not slash or not is_complete and string.byte(name, stop + 1) < 47 then
        local beside = string.sub(name, 1, stop)
        local id = from - 1 + stop <= MAX_PATH and child_of(top, beside)
        if id and redis.call('EXISTS', CHILDREN .. id) == 1 then
          dir.deferred[#dir.deferred + 1] = {id = id, name = beside}
        end
      end
    end
    if not slash then
      break
    end
    top, depth, from = child_of(top, name), depth + 1, slash + 1
  end
  return stack, after
end

-- Call `give` with the path, ID and record of up to `limit` descendants of a directory. Entries whose inodes are
-- missing are skipped; fsck reports them.
local function walk(top, path, after, deepest, limit, emit)
  local prefix = path == '/' and path or path .. '/'
  local _, depth = string.gsub(prefix, '/', '')
  local stack, path_prefix = resumed(top, prefix, depth - 1, after, deepest)
  local left = limit
  while left > 0 and #stack > 0 do
    local dir = stack[#stack]
    local member, record = upcoming(dir, left)
    local name, id
    if member then
      name, id = split(member)
    end
    local deferred = dir.deferred[#dir.deferred]
    if deferred and not (name and is_beside(name, deferred.name)) then
      dir.deferred[#dir.deferred] = nil
      path_prefix = string.sub(path_prefix, 1, dir.length) .. deferred.name .. '/'
      stack[#stack + 1] = dir_from(deferred.id, #path_prefix, dir.depth + 1, '-')
    elseif not member then
      stack[#stack] = nil
    else
      dir.at = dir.at + 1
      if record then
        if dir.depth + 1 < deepest and dir.length + #name <= MAX_PATH and is_directory(record) then
          dir.deferred[#dir.deferred + 1] = {id = id, name = name}
        end
        emit(string.sub(path_prefix, 1, dir.length) .. name, id, record)
        left = left - 1
      end
    end
  end
end

-- Visit the next entries of a whole tree. The tree is walked in parts: the first starts at ROOT or REMOVED, and
-- another starts at each directory whose path is too long. Return the cursor within this part (empty at its end)
-- and the IDs of the directories that start further parts.
local function walk_part(top, part, after, limit, emit)
  local count, last, deeper = 0, '', {}
  walk(part == '' and top or part, part == '' and '/' or ELLIPSIS, after, math.huge, limit, function(path, id, record)
    count, last = count + 1, path
    if #path > MAX_PATH and is_directory(record) then
      deeper[#deeper + 1] = id
    end
    emit(path, id, record)
  end)
  return count == limit and last or '', table.concat(deeper)
end

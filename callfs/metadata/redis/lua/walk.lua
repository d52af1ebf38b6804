-- Walks a directory tree in bytewise path order, in constant memory. The algorithm is explained in
-- callfs/metadata/sql/walk.py. The walk does not descend into directories whose path is too long.

-- Return the state for reading a directory from a lower bound. `owed` holds the subdirectories whose entries have
-- not been visited yet. Only the length of the path, including a trailing slash, is stored, because one string per
-- level would need memory quadratic in the depth.
local function folder_from(id, length, depth, first)
  return {id = id, length = length, depth = depth, first = first, members = {}, records = {}, at = 1, asked = 64, owed = {}}
end

-- Return whether a name extends a sibling directory's name and sorts before that directory's entries.
local function is_beside(name, folder)
  return string.sub(name, 1, #folder) == folder and string.byte(name, #folder + 1) < 47
end

-- Return the next entry of a directory without consuming it.
local function upcoming(folder, left)
  if folder.at > #folder.members and not folder.complete then
    local asked = math.min(folder.asked, left)
    folder.members = redis.call('ZRANGEBYLEX', CHILDREN .. folder.id, folder.first, '+', 'LIMIT', 0, asked)
    folder.records, folder.at = records(ids_of(folder.members)), 1
    folder.complete = #folder.members < asked
    folder.asked = math.min(2 * folder.asked, CHUNK)
    folder.first = folder.members[1] and '(' .. folder.members[#folder.members]
  end
  return folder.members[folder.at], folder.records[folder.at]
end

-- Rebuild the stack of directories from the top to the parent of `after`, as it was just after that path was
-- visited. Also return a string that has each directory's path as a prefix.
local function resumed(top, prefix, depth, after, deepest)
  if string.sub(after, 1, #prefix) ~= prefix or #after == #prefix then
    return {folder_from(top, #prefix, depth, '-')}, prefix
  end
  local stack, from = {}, #prefix + 1
  while top do
    local slash = string.find(after, '/', from, true)
    local name = string.sub(after, from, slash and slash - 1)
    -- In an ancestor, the walk was already inside `name`, so everything before "name/" has been visited.
    local folder = folder_from(top, from - 1, depth, '[' .. name .. (slash and '/' or '\1'))
    stack[#stack + 1] = folder
    if depth + 1 >= deepest then
      break
    end
    for stop = 1, #name do
      local is_whole = stop == #name
      if is_whole and not slash or not is_whole and string.byte(name, stop + 1) < 47 then
        local beside = string.sub(name, 1, stop)
        local id = from - 1 + stop <= MAX_PATH and child_of(top, beside)
        if id and redis.call('EXISTS', CHILDREN .. id) == 1 then
          folder.owed[#folder.owed + 1] = {id = id, name = beside}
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
local function walk(top, path, after, deepest, limit, give)
  local prefix = path == '/' and path or path .. '/'
  local _, depth = string.gsub(prefix, '/', '')
  local stack, way = resumed(top, prefix, depth - 1, after, deepest)
  local left = limit
  while left > 0 and #stack > 0 do
    local folder = stack[#stack]
    local member, record = upcoming(folder, left)
    local name, id
    if member then
      name, id = split(member)
    end
    local owed = folder.owed[#folder.owed]
    if owed and not (name and is_beside(name, owed.name)) then
      folder.owed[#folder.owed] = nil
      way = string.sub(way, 1, folder.length) .. owed.name .. '/'
      stack[#stack + 1] = folder_from(owed.id, #way, folder.depth + 1, '-')
    elseif not member then
      stack[#stack] = nil
    else
      folder.at = folder.at + 1
      if record then
        if folder.depth + 1 < deepest and folder.length + #name <= MAX_PATH and is_directory(record) then
          folder.owed[#folder.owed + 1] = {id = id, name = name}
        end
        give(string.sub(way, 1, folder.length) .. name, id, record)
        left = left - 1
      end
    end
  end
end

-- Visit the next entries of a whole tree. The tree is walked in parts: the first starts at ROOT or REMOVED, and
-- another starts at each directory whose path is too long. Return the cursor within this part (empty at its end)
-- and the IDs of the directories that start further parts.
local function walk_part(top, part, after, limit, give)
  local count, last, deeper = 0, '', {}
  walk(part == '' and top or part, part == '' and '/' or CUT, after, math.huge, limit, function(path, id, record)
    count, last = count + 1, path
    if #path > MAX_PATH and is_directory(record) then
      deeper[#deeper + 1] = id
    end
    give(path, id, record)
  end)
  return count == limit and last or '', table.concat(deeper)
end

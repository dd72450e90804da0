# Prints the linker patterns for a list of executed functions.
#
#   nm SIDECAR | awk -f link-order.awk - FUNCTIONS
#
# A function is named without its hash if that is unambiguous, because the name then survives more changes. The
# instances of a generic function differ only in their hashes, and most of them never run. Those that did are named
# in full. The others follow at the end, which keeps the hot ones nearby once the hashes are outdated.

# Removes the suffix that link-time optimization adds.
function exact(symbol) {
  sub(/\.llvm\.[0-9]+$/, "", symbol)
  return symbol
}

function unhashed(name) {
  if (name ~ /^_ZN/) sub(/17h[0-9a-f]+E$/, "17h", name)
  return name
}

function place(name) {
  if (!placed[name]++) print "*(.text." name "*)"
}

NR == FNR {
  if ($2 !~ /^[tTwW]$/) next
  address[$3] = "@" $1
  aliases["@" $1] = aliases["@" $1] " " exact($3)
  if (!defined[exact($3)]++) instances[unhashed(exact($3))]++
  next
}

# Identical functions are merged, and their section is named after any one of them.
!visited[address[$1]]++ {
  count = split(aliases[address[$1]], names, " ")
  for (i = 1; i <= count; i++) {
    if (instances[unhashed(names[i])] == 1) {
      place(unhashed(names[i]))
    } else {
      place(names[i])
      generics[++generic_count] = unhashed(names[i])
    }
  }
}

END {
  print "/* The other instances of these generic functions. */"
  for (i = 1; i <= generic_count; i++) place(generics[i])
}

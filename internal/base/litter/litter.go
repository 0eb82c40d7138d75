// Package litter lists what operating systems and file managers leave in directories. Litter does not keep a directory
// from counting as empty, and is deleted with a directory of ours. No other foreign file is.
package litter

import (
	"slices"
	"strings"
)

// ProbePrefix begins the name of a file that tests a volume. It outlives the test only if the process dies.
const ProbePrefix = ".vivarium-probe-"

// The names and prefixes are in lower case.
var (
	names = []string{
		// macOS
		".ds_store", ".localized", "icon\r", ".apdisk", ".volumeicon.icns", ".fseventsd", ".spotlight-v100", ".trashes",
		".temporaryitems", ".documentrevisions-v100", ".metadata_never_index", ".appledouble",
		// Windows
		"thumbs.db", "ehthumbs.db", "desktop.ini", "$recycle.bin", "system volume information",
		// Linux and file servers
		"lost+found", ".directory", ".trash", ".snapshot", ".zfs", "@eadir",
	}
	prefixes = []string{
		"._", // macOS keeps a file's attributes there, on volumes that have none
		".trash-", ".nfs0", ".fuse_hidden", ProbePrefix,
	}
)

// Is reports whether a name in a directory is litter.
func Is(name string) bool {
	name = strings.ToLower(name)
	return slices.Contains(names, name) || slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

// Without returns a directory's listing without its litter.
func Without(listing []string) []string { return slices.DeleteFunc(slices.Clone(listing), Is) }

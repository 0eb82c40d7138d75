package tree

import "strings"

// The tree stores its other state as hidden entries beside the znodes. Their paths begin with a byte that no znode's
// path begins with, so no request reaches them. Each entry has a set of children, which a hidden entry may use as an
// index of znodes that live elsewhere.
const (
	sessionsRoot   = "\x00" // has a child for each session, named by its 8-byte id; that child indexes its ephemerals
	propertiesRoot = "\x01" // children: properties, by name
	reapRoot       = "\x02" // indexes the containers and TTL znodes, which the server deletes by itself
)

// The znodes that are always there.
const (
	rootPath   = "/"
	zkPath     = "/zookeeper"
	quotaPath  = "/zookeeper/quota"
	configPath = "/zookeeper/config"
)

// ConfigPath is the znode of the ensemble's configuration.
const ConfigPath = configPath

// ConfigProperty holds the configuration that the servers themselves last wrote to ConfigPath. Quorums come from this
// copy, so that a client with write access to the znode cannot change them.
const ConfigProperty = "config"

func specialPath(p string) bool {
	switch p {
	case rootPath, zkPath, quotaPath, configPath:
		return true
	}
	return false
}

// ValidPath reports whether a znode may have this path (PathUtils.validatePath). Java counts in UTF-16, so characters
// beyond U+FFFF and whatever is not UTF-8 are invalid.
func ValidPath(p string) bool {
	if p == "" || p[0] != '/' {
		return false
	}
	if len(p) == 1 {
		return true
	}

	start := 1 // of the current name
	for i, c := range p {
		switch {
		case c == '/' && i > 0:
			if !validName(p[start:i]) {
				return false
			}
			start = i + 1
		// Control characters, surrogates with the private use area, and everything from the specials on.
		case c < 0x20, c >= 0x7f && c <= 0x9f, c >= 0xd800 && c <= 0xf8ff, c >= 0xfff0:
			return false
		}
	}
	return validName(p[start:])
}

func validName(s string) bool { return s != "" && s != "." && s != ".." }

// parentPath cuts the last name off a path, which has a slash; the parent of "/a" is "/".
func parentPath(p string) string {
	i := strings.LastIndexByte(p, '/')
	if i == 0 {
		return rootPath
	}
	return p[:i]
}

// baseName returns the last name of a path.
func baseName(p string) string { return p[strings.LastIndexByte(p, '/')+1:] }

// sessionPath writes the hidden path of a session into b.
func sessionPath(b *[9]byte, id int64) []byte {
	b[0] = sessionsRoot[0]
	for i := range 8 {
		b[1+i] = byte(uint64(id) >> (56 - 8*i))
	}
	return b[:]
}

func sessionID(path string) int64 {
	var id uint64
	for i := 1; i < len(path); i++ {
		id = id<<8 | uint64(path[i])
	}
	return int64(id)
}

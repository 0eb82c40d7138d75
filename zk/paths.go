package zk

import (
	"fmt"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
)

// ValidatePath checks path against ZooKeeper's rules for znode paths (org.apache.zookeeper.common.PathUtils): a path
// begins with a slash and does not end with one, except "/"; no component is empty, "." or ".."; and there are no
// characters of U+0000-001F, U+007F-009F, U+D800-F8FF and U+FFF0-FFFF. The error matches ErrBadArguments.
func ValidatePath(path string) error {
	if reason := pathFault(path); reason != "" {
		return fmt.Errorf("%w: path %q %s", ErrBadArguments, escape.Shorten(path), reason)
	}
	return nil
}

// pathFault is why path is invalid, or empty.
func pathFault(path string) string {
	switch {
	case path == "":
		return "is empty"
	case path[0] != '/':
		return "does not begin with a slash"
	case path == "/":
		return ""
	case path[len(path)-1] == '/':
		return "ends with a slash"
	}
	for start := 1; start <= len(path); {
		end := strings.IndexByte(path[start:], '/')
		if end < 0 {
			end = len(path)
		} else {
			end += start
		}
		switch path[start:end] {
		case "":
			return "has an empty component"
		case ".", "..":
			return "has a relative component"
		}
		start = end + 1
	}
	for _, r := range path {
		control := r < 0x20 || (r >= 0x7f && r <= 0x9f)
		reserved := (r >= 0xd800 && r <= 0xf8ff) || r >= 0xfff0
		if control || reserved {
			return fmt.Sprintf("has the character %U", r)
		}
	}
	return ""
}

// ParentPath returns the path of path's parent. It returns "/" for "/" and for its children.
func ParentPath(path string) string {
	if i := strings.LastIndexByte(path, '/'); i > 0 {
		return path[:i]
	}
	return "/"
}

// BaseName returns the last component of path, or "" for "/".
func BaseName(path string) string {
	return path[strings.LastIndexByte(path, '/')+1:]
}

// JoinPath returns the path of a child.
func JoinPath(parent, name string) string {
	if parent == "/" || parent == "" {
		return "/" + name
	}
	return parent + "/" + name
}

// serverPath is the path at the server of a client's path.
func serverPath(chroot, path string) string {
	switch {
	case chroot == "":
		return path
	case path == "/":
		return chroot
	}
	return chroot + path
}

// clientPath is the client's path of a path at the server; paths outside the
// chroot, which a server has no cause to send, come back as they are.
func clientPath(chroot, path string) string {
	switch {
	case chroot == "" || !strings.HasPrefix(path, chroot):
		return path
	case len(path) == len(chroot):
		return "/"
	case path[len(chroot)] != '/':
		return path
	}
	return path[len(chroot):]
}

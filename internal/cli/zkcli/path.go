package zkcli

import (
	"fmt"
	"strings"
)

// checkPath returns zkCli's error for an invalid path, or nil.
func checkPath(path string) error {
	switch {
	case path == "":
		return cliError("Path length must be > 0")
	case path[0] != '/':
		return cliError("Path must start with / character")
	case path == "/":
		return nil
	case strings.HasSuffix(path, "/"):
		return cliError("Path must not end with / character")
	}

	chars := []rune(path)
	slashOrEnd := func(i int) bool { return i >= len(chars) || chars[i] == '/' }
	for i := 1; i < len(chars); i++ {
		dot := chars[i] == '.' && chars[i-1] == '/' && slashOrEnd(i+1)
		dotDot := i > 1 && string(chars[i-2:i+1]) == "/.." && slashOrEnd(i+1)
		reason := ""
		switch c := chars[i]; {
		case c == 0:
			reason = "null character not allowed"
		case c == '/' && chars[i-1] == '/':
			reason = "empty node name specified"
		case dot, dotDot:
			reason = "relative paths not allowed"
		case c < 0x20, c >= 0x7f && c <= 0x9f, c >= 0xd800 && c <= 0xf8ff, c >= 0xfff0 && c <= 0xffff:
			reason = "invalid character"
		}
		if reason != "" {
			return cliError(fmt.Sprintf("Invalid path string \"%s\" caused by %s @%d", path, reason, i))
		}
	}
	return nil
}

package layout

import "strings"

// GroupConfigsPath is the parent of the configurations of groups.
const GroupConfigsPath = "/config/groups"

// GroupConfigPath holds the configuration of a group. It exists while the group has one.
func GroupConfigPath(group string) string { return GroupConfigsPath + "/" + GroupEntity(group) }

// GroupEntity is the name of a group's znode. A group id may be any text, so every byte is percent-encoded that is not a letter, a digit, '-', '_'
// or, after the first, '.'.
func GroupEntity(group string) string {
	const digits = "0123456789ABCDEF"
	var b strings.Builder
	done := 0
	for i := range len(group) {
		c := group[i]
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_' || c == '.' && i > 0 {
			continue
		}
		b.WriteString(group[done:i])
		b.Write([]byte{'%', digits[c>>4], digits[c&15]})
		done = i + 1
	}
	return b.String() + group[done:]
}

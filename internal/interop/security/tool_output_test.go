package security

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// toolLines returns what Kafka's tools printed, without the order of resources and of a resource's ACLs: AclCommand
// prints both from hash sets. Each ACL keeps its resource's heading. The tool puts a space before the first ACL of a
// list and after the last, which therefore tell of the order alone.
func toolLines(printed string) []string {
	var lines []string
	heading := ""
	for line := range strings.SplitSeq(printed, "\n") {
		line = strings.TrimSuffix(line, " ")
		if acl := strings.TrimPrefix(line, " "); strings.HasPrefix(acl, "\t(") {
			line = heading + acl
		} else {
			heading = line
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return lines
}

func TestToolLines(t *testing.T) {
	const (
		read  = "\t(principal=User:tina, host=*, operation=READ, permissionType=ALLOW)"
		write = "\t(principal=User:tina, host=*, operation=WRITE, permissionType=ALLOW)"
		other = "\t(principal=User:zack, host=*, operation=WRITE, permissionType=ALLOW)"
	)
	list := func(resource string, acls ...string) string {
		return "Current ACLs for resource `" + resource + "`: \n " + strings.Join(acls, "\n") + " \n\n"
	}
	want := toolLines(list("a", read, write) + list("b", other))
	require.Equal(t, want, toolLines(list("b", other)+list("a", write, read)))
	for fault, printed := range map[string]string{
		"missing":        list("a", read) + list("b", other),
		"twice":          list("a", read, write, write) + list("b", other),
		"changed":        list("a", read, other) + list("b", other),
		"other resource": list("a", read, other) + list("b", write),
	} {
		require.NotEqual(t, want, toolLines(printed), fault)
	}
}

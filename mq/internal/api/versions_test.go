package api

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// apacheName returns the name that Apache Kafka's documentation has for a request.
func apacheName(key kmsg.Key) string {
	return strings.NewReplacer(
		"ACLs", "Acls", "SASL", "Sasl", "SCRAM", "Scram", "ProducerID", "ProducerId",
		"AlterPartitionAssignments", "AlterPartitionReassignments",
	).Replace(key.Name())
}

// section returns the text below a heading of a Markdown file, up to the next heading.
func section(t *testing.T, path, heading string) string {
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	_, text, found := strings.Cut(string(page), "## "+heading)
	require.True(t, found, heading)
	text, _, _ = strings.Cut(text, "\n## ")
	return text
}

// The manual has a row for each advertised API, with its versions, in the order of the keys.
func TestVersionsAreDocumented(t *testing.T) {
	var want []string
	for key := range kmsg.Key(kmsg.MaxKey + 1) {
		a := apis.Get()[key]
		if a == nil || a.hidden {
			continue
		}
		versions := fmt.Sprintf("%d-%d", a.min, a.max)
		if a.min == a.max {
			versions = fmt.Sprint(a.max)
		}
		want = append(want, fmt.Sprintf("| %d | %s | %s |", key, apacheName(key), versions))
	}
	rows := regexp.MustCompile(`(?m)^\| \d+ \|[^|]*\|[^|]*\|`).FindAllString(section(t, "DESIGN.md", "Requests that are served"), -1)
	require.Equal(t, strings.Join(want, "\n"), strings.Join(rows, "\n"))
}

// The manual names exactly the requests that are not advertised.
func TestMissingRequestsAreDocumented(t *testing.T) {
	missing := section(t, "../../docs/reference/coming-from.md", "Requests that are not served")
	missing += section(t, "DESIGN.md", "Requests between servers")
	for key := range kmsg.Key(kmsg.MaxKey + 1) {
		if kmsg.RequestForKey(key.Int16()) != nil {
			a := apis.Get()[key]
			require.Equal(t, a == nil || a.hidden, strings.Contains(missing, "`"+apacheName(key)+"`"), apacheName(key))
		}
	}
}

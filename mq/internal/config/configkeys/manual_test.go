package configkeys

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
)

func TestManualListsSettings(t *testing.T) {
	var fields, properties []string
	for _, k := range Keys {
		switch k.Use {
		case InField:
			fields = append(fields, fmt.Sprintf("| `%s` | `%s` | %s |\n", k.Name, k.Field, shownDefault(k)))
		case InProperties:
			if !strings.Contains(k.Doc, "no effect") {
				properties = append(properties, fmt.Sprintf("| `%s` | %s |\n", k.Name, shownDefault(k)))
			}
		}
	}
	slices.Sort(fields)
	slices.Sort(properties)

	const page = "../../../docs/reference/settings.md"
	script.CheckPage(t, page, "fields", "| key | field | default |\n|---|---|---|\n"+strings.Join(fields, ""))
	script.CheckPage(t, page, "properties", "| key | default |\n|---|---|\n"+strings.Join(properties, ""))
}

// shownDefault returns a key's default in Go, followed by that of a file if it differs.
func shownDefault(k *Key) string {
	shown := k.OwnDefault()
	if inFile, ok := k.FileDefault(); ok && inFile != shown {
		shown += " (" + inFile + ")"
	}
	return strings.NewReplacer("9223372036854775807", "unlimited", "2147483647", "unlimited").Replace(shown)
}

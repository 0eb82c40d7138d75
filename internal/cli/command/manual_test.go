//go:build integration

package command

import (
	"fmt"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
)

func TestManualListsCommands(t *testing.T) {
	var table strings.Builder
	table.WriteString("| command | use it to |\n|---|---|\n")
	for _, section := range sections() {
		fmt.Fprintf(&table, "| **%s** | |\n", section.title)
		for _, c := range section.commands {
			fmt.Fprintf(&table, "| `%s` | %s |\n", c.name, c.summary)
		}
	}
	script.CheckPage(t, "../../../mq/docs/reference/commands.md", "commands", table.String())
}

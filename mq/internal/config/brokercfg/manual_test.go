//go:build integration

package brokercfg

import (
	"fmt"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestManualListsGroupSettings(t *testing.T) {
	var table strings.Builder
	table.WriteString("| key | default | values |\n|---|---|---|\n")
	for _, k := range groupKeys.Get() {
		keptByBrokers := k.name == share.KeyReceivers || k.name == share.KeyTopics
		if !keptByBrokers && !strings.Contains(k.doc, "stored") {
			fmt.Fprintf(&table, "| `%s` | %s | %s |\n", k.name, k.def(defaults.Get()), shownValues(&k))
		}
	}
	script.CheckPage(t, "../../../docs/reference/settings.md", "groups", table.String())
}

// shownValues returns a key's valid values, as the error about an invalid one describes them.
func shownValues(k *groupKey) string {
	invalid := strings.Repeat("#", share.SourcesBytesMax+1)
	values, _, _ := strings.Cut(k.violation(defaults.Get(), invalid), ": ")
	return strings.NewReplacer("a whole number from ", "", "a whole number, ", "", "*", `\*`).Replace(values)
}

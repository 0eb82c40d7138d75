package servercfg

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
)

func TestManualListsDefaults(t *testing.T) {
	var cfg Config
	require.Empty(t, cfg.setNumbers())

	var page strings.Builder
	page.WriteString("| field | default |\n|---|---|\n")
	for field, value := range reflect.ValueOf(cfg).Fields() {
		switch {
		case value.IsZero():
		case strings.Contains(field.Name, "Bytes") && value.Int()%(1<<20) == 0:
			fmt.Fprintf(&page, "| `%s` | %d MiB |\n", field.Name, value.Int()>>20)
		default:
			fmt.Fprintf(&page, "| `%s` | %v |\n", field.Name, value)
		}
	}
	script.CheckPage(t, "../../docs/reference/settings.md", "defaults", page.String())
}

func TestNegativeSettings(t *testing.T) {
	cfg := Config{SnapCount: -1, SessionsMax: -1}
	require.EqualError(t, errors.Join(cfg.setNumbers()...), "zk: config: SnapCount is negative: -1")
	require.Equal(t, -1, cfg.SessionsMax)
}

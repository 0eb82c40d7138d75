//go:build integration

package datadir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
)

func dirWith(t *testing.T, names string) string {
	dir := t.TempDir()
	for name := range strings.FieldsSeq(names) {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, name), 0o700))
	}
	return dir
}

func TestStoredSize(t *testing.T) {
	for names, want := range map[string]clusterdir.Size{
		"":                                       {Brokers: 1, Servers: 1},
		"mq-1 mq-2 mq-2026 mq-07 zk-1 zk-2 zk-3": {Brokers: 2, Servers: 3},
		"mq/mq-1 zk/zk-1 zk/zk-2 zk/zk-3":        {Brokers: 1, Servers: 3},
	} {
		size, err := StoredSize(dirWith(t, names))
		require.NoError(t, err)
		require.Equal(t, want, size, names)
	}
}

func TestPartOfAClusterIsRefused(t *testing.T) {
	for names, want := range map[string]string{"mq-1": "no directory zk-1", "mq-2 zk-2": "one node of several", "broker.json": "of one broker"} {
		_, err := StoredSize(dirWith(t, names))
		require.ErrorContains(t, err, want)
	}
}

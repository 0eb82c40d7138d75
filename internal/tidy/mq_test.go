//go:build integration

package tidy_test

import (
	"go/types"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// brokerSide are the files of package mq that declare brokers and clusters. The client, in the other files and
// in mq/internal/client, speaks to any Kafka and imports neither the broker nor ZooKeeper.
var brokerSide = []string{
	"mq/broker.go", "mq/cluster.go", "mq/fronts.go", "mq/node.go", "mq/open.go", "mq/config.go", "mq/config_file.go",
}

func TestClientKnowsNoBroker(t *testing.T) {
	for _, s := range sources(t) {
		if (s.dir != "mq" && !within(s.dir, "mq/internal/client")) || s.test || slices.Contains(brokerSide, s.path) {
			continue
		}
		for _, imp := range s.ast.Imports {
			path, err := strconv.Unquote(imp.Path.Value)
			if err != nil {
				t.Fatal(err)
			}
			own := strings.TrimPrefix(path, module+"/")
			if own == "mq" {
				t.Errorf("%s: %s may not import mq", s.at(imp), s.dir)
			}
			for _, p := range []string{"zk", "wal", "mq/internal/broker", "mq/internal/config/brokercfg"} {
				if own == p || strings.HasPrefix(own, p+"/") {
					t.Errorf("%s: the client may not import %s", s.at(imp), own)
				}
			}
		}
	}
}

// Package mq declares the protocol's error codes for its users, and package kerr is the one table of them.
func TestEveryErrorCodeIsExported(t *testing.T) {
	imp := compiled(t, "mq", "mq/internal/protocol/kerr")
	table, err := imp.Import(module + "/mq/internal/protocol/kerr")
	require.NoError(t, err)
	mq, err := imp.Import(module + "/mq")
	require.NoError(t, err)
	for _, name := range table.Scope().Names() {
		code, ok := table.Scope().Lookup(name).(*types.Const)
		if !ok || name == "None" {
			continue
		}
		exported, ok := mq.Scope().Lookup("Err" + name).(*types.Const)
		require.True(t, ok, "mq.Err%s is missing", name)
		require.Equal(t, code.Val(), exported.Val(), name)
	}
}

package zkclients

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// TestNewest runs zk.Client and the recipes on the newest release of Apache ZooKeeper.
func TestNewest(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	const release = "3.10.0"
	jars := harness.MavenJars(t, "zookeeper-"+release, strings.ReplaceAll(harness.ZookeeperPOM, "3.9.5", release))
	require.FileExists(t, filepath.Join(jars, "zookeeper-"+release+".jar"))
	classes := filepath.Join(jars, "*")

	t.Run("one", func(t *testing.T) {
		tg := harness.StartApacheZKOf(t, 1, classes, "")
		runFlows(t, tg, clientFlows)
		runFlows(t, tg, watchFlows)
		runFlows(t, tg, recipeFlows)
	})
	t.Run("three", func(t *testing.T) { runFlows(t, harness.StartApacheZKOf(t, 3, classes, ""), failoverFlows) })
}

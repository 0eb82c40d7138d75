package backup_test

import (
	"archive/zip"
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/gatewaystate"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The release e7f2238f wrote this archive, which never changes. It has a data directory with version 1 of the gateways'
// state, and a backup of that directory.
const releasedGateways = "testdata/gateways-e7f2238f.zip"

var writeGateways = flag.String("write-gateways", "", "a file for a new archive of the gateways' state")

func TestGatewaysOfARelease(t *testing.T) {
	archive := releasedGateways
	if *writeGateways != "" {
		archive = *writeGateways
		synctest.Test(t, func(t *testing.T) { archiveGateways(t, archive) })
	}
	files := must(zip.OpenReader(archive))(t)
	defer files.Close()
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, files))
	stream := must(os.ReadFile(filepath.Join(dir, "backup")))(t)

	for name, cfg := range map[string]mq.ClusterConfig{
		"directory": {Brokers: 1, Servers: 1, DataDir: filepath.Join(dir, "data")},
		"backup":    {Brokers: 1, Servers: 1, Backup: bytes.NewReader(stream)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(10 * time.Minute) // every bubble begins at the instant at which the archive was begun
				startGateways(mqtest.Start(t, cfg)).Check(t)
			})
		})
	}
}

func startGateways(c *mqtest.Cluster) gatewaystate.Gateways {
	return gatewaystate.Gateways{MQTT: c.MQTT().Addr(), AMQP: c.AMQP().Addr(), Dial: c.Dial}
}

func archiveGateways(t *testing.T, archive string) {
	dir := t.TempDir()
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: filepath.Join(dir, "data")})
	startGateways(c).Populate(t)
	var stream bytes.Buffer
	must(backup.Write(t.Context(), c.Connect(), &stream, backup.Config{}))(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "backup"), stream.Bytes(), 0o600))
	require.NoError(t, c.Close())
	for _, reserve := range must(filepath.Glob(filepath.Join(dir, "data", "*", "reserve")))(t) {
		require.NoError(t, os.Remove(reserve)) // megabytes of filler, which a start makes again
	}

	var zipped bytes.Buffer
	w := zip.NewWriter(&zipped)
	require.NoError(t, w.AddFS(os.DirFS(dir)))
	require.NoError(t, w.Close())
	require.NoError(t, os.WriteFile(archive, zipped.Bytes(), 0o600))
}

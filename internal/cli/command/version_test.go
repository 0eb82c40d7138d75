//go:build integration

package command

import (
	"bytes"
	"io"
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersion(t *testing.T) {
	info := &debug.BuildInfo{GoVersion: "go1.26.8", Main: debug.Module{Version: "v1.2.3"}, Settings: []debug.BuildSetting{
		{Key: "vcs.revision", Value: "0123abc"}, {Key: "vcs.modified", Value: "true"},
	}}
	require.Equal(t, "vivarium v1.2.3\nrevision 0123abc, modified\nbuilt with go1.26.8\nZooKeeper 3.9.3-vivarium\n", versionText(info))
	info.Settings[1].Value = "false"
	require.Contains(t, versionText(info), "\nrevision 0123abc\n")
	require.Contains(t, versionText(new(debug.BuildInfo)), "vivarium (devel)\nrevision unknown\n")

	var out bytes.Buffer
	require.Zero(t, Run(t.Context(), []string{"version"}, &out, io.Discard))
	require.Contains(t, out.String(), "\nbuilt with "+runtime.Version())
	require.Equal(t, 2, Run(t.Context(), []string{"version", "x"}, io.Discard, io.Discard))
}

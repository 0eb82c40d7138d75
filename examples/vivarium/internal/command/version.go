package command

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"runtime/debug"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/zk"
)

// version prints what this program was built from, and the ZooKeeper version that its servers report.
func version(_ context.Context, args []string, stdout, stderr io.Writer) error {
	if err := cmdline.Parse(cmdline.NewFlags("version"), args, stderr); err != nil {
		return err
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = new(debug.BuildInfo)
	}
	_, err := io.WriteString(stdout, versionText(info))
	return err
}

func versionText(info *debug.BuildInfo) string {
	vcs := make(map[string]string)
	for _, s := range info.Settings {
		vcs[s.Key] = s.Value
	}
	revision := cmp.Or(vcs["vcs.revision"], "unknown")
	if vcs["vcs.modified"] == "true" {
		revision += ", modified"
	}
	return fmt.Sprintf("vivarium %s\nrevision %s\nbuilt with %s\nZooKeeper %s\n",
		cmp.Or(info.Main.Version, "(devel)"), revision, cmp.Or(info.GoVersion, "an unknown Go"), zk.Version)
}

package daemon

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/zk"
)

// exportFlags are the flags for exporting a server's data in the format of Apache ZooKeeper.
type exportFlags struct{ dir, snapshot string }

func (e *exportFlags) addFlags(set *flag.FlagSet) {
	set.StringVar(&e.dir, "export", "", "write this stopped server's data to the given directory, as a dataDir for Apache ZooKeeper, and exit. The server's own files are not changed. In an ensemble, export the server with the highest zxid, which is printed, and give each new server a copy")
	set.StringVar(&e.snapshot, "export-snapshot", "", "with -export: read this snapshot file from the admin server instead, so that the server can keep running")
}

// check rejects flags that conflict. other is set if -new, -import, -restore or -survivor was given.
func (e *exportFlags) check(other bool) error {
	snapshotWithoutDir := e.dir == "" && e.snapshot != ""
	if (e.dir != "" && other) || snapshotWithoutDir {
		return fmt.Errorf("%w: -export can only be used with -config, -jaas and -export-snapshot", cmdline.ErrUsage)
	}
	return nil
}

// write exports the data and prints a summary.
func (e *exportFlags) write(cfg zk.Config, stdout io.Writer) error {
	got, err := e.export(cfg)
	if err != nil {
		return err
	}
	fmt.Fprintf(stdout, "exported zxid=0x%x znodes=%d sessions=%d into %s\n", got.Zxid, got.Znodes, got.Sessions, filepath.Join(e.dir, "version-2"))
	if len(got.Options) > 0 {
		fmt.Fprintf(stdout, "start Apache ZooKeeper with %s\n", strings.Join(got.Options, " "))
	}
	return nil
}

func (e *exportFlags) export(cfg zk.Config) (zk.Exported, error) {
	if e.snapshot == "" {
		return zk.Export(cfg, e.dir)
	}
	f, err := os.Open(e.snapshot)
	if err != nil {
		return zk.Exported{}, err
	}
	defer f.Close()
	got, err := zk.ExportSnapshot(f, e.dir)
	if err != nil {
		return got, fmt.Errorf("%s: %w", e.snapshot, err)
	}
	return got, nil
}

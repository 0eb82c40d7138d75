package daemon

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/zk"
)

// importFlags are the flags of "vivarium zk" that prepare a data directory instead of running a server.
type importFlags struct {
	apache, apacheLogs, snapshot string // the paths of -import, -import-logs and -restore
	survivor                     bool
}

func (imports *importFlags) addFlags(set *flag.FlagSet) {
	set.StringVar(&imports.apache, "import", "", "create the data directory from this dataDir of a stopped Apache ZooKeeper, and exit")
	set.StringVar(&imports.apacheLogs, "import-logs", "", "with -import: the dataLogDir, if it is separate. If -import names one of the zoo.cfg's two directories, the default is the other one")
	set.StringVar(&imports.snapshot, "restore", "", "create the data directory from this snapshot file of the admin server, and exit")
	set.BoolVar(&imports.survivor, "survivor", false, "make this stopped server's data the start of a new ensemble, and exit. Use it when a majority of the servers has lost its disks for good, or to turn a copied data directory into a separate ensemble. The other servers then start without data")
}

func (imports *importFlags) given() bool { return *imports != importFlags{} }

// check rejects flags that conflict.
func (imports *importFlags) check() error {
	bothImports := imports.apache != "" && imports.snapshot != ""
	anyImport := imports.apache != "" || imports.snapshot != ""
	if bothImports || (imports.survivor && anyImport) {
		return fmt.Errorf("%w: one of -import, -restore and -survivor", cmdline.ErrUsage)
	}
	return nil
}

// createDataDir creates the data directory and prints a summary of its contents.
func (imports *importFlags) createDataDir(file *zk.FileConfig, cfg zk.Config, stdout io.Writer) error {
	if imports.survivor {
		got, err := zk.Recover(cfg)
		if err != nil {
			return err
		}
		fmt.Fprintf(stdout, "recovered zxid=0x%x znodes=%d sessions=%d in %s\n", got.Zxid, got.Znodes, got.Sessions, cfg.DataDir)
		return nil
	}

	if !isEmpty(cfg.DataDir) {
		alsoLogDir := ""
		if cfg.DataLogDir != "" {
			alsoLogDir = " (and " + cfg.DataLogDir + ")"
		}
		return fmt.Errorf("%s: directory is not empty: to use the existing data, start the server without -import or -restore; to replace the data, stop the server, move that directory away%s, and do this again",
			cfg.DataDir, alsoLogDir)
	}

	got, err := imports.importData(file, cfg)
	if err != nil {
		return err
	}
	fmt.Fprintf(stdout, "imported zxid=0x%x znodes=%d sessions=%d into %s\n", got.Zxid, got.Znodes, got.Sessions, cfg.DataDir)
	return nil
}

// importData implements -import and -restore.
func (imports *importFlags) importData(file *zk.FileConfig, cfg zk.Config) (zk.Imported, error) {
	if imports.snapshot == "" {
		return zk.Import(cfg, imports.apache, cmp.Or(imports.apacheLogs, otherDir(imports.apache, file)))
	}

	f, err := os.Open(imports.snapshot)
	if err != nil {
		return zk.Imported{}, err
	}
	defer f.Close()
	got, err := zk.Restore(cfg, f)
	if err != nil {
		return got, fmt.Errorf("%s: %w", imports.snapshot, err)
	}
	return got, nil
}

// otherDir returns the default of -import-logs: the zoo.cfg's dataLogDir if dir is its dataDir, and the reverse. dir
// may also name the subdirectory version-2, where Apache ZooKeeper has its files. It returns "" if dir is neither, or
// the other directory does not exist.
func otherDir(dir string, file *zk.FileConfig) string {
	dirIs := func(root string) bool { return sameDir(dir, root) || sameDir(dir, filepath.Join(root, "version-2")) }
	switch {
	case pathExists(file.DataLogDir) && dirIs(file.DataDir):
		return file.DataLogDir
	case pathExists(file.DataDir) && dirIs(file.DataLogDir):
		return file.DataDir
	}
	return ""
}

// sameDir reports whether two paths exist and name the same directory.
func sameDir(a, b string) bool {
	x, errX := os.Stat(a)
	y, errY := os.Stat(b)
	return errX == nil && errY == nil && os.SameFile(x, y)
}

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// initializeFile, if it exists in dataDir, marks the ensemble as new, as in Apache ZooKeeper: an empty directory is
// then not a lost disk.
const initializeFile = "initialize"

// Zookeeper runs one ZooKeeper server of a zoo.cfg in the foreground.
func Zookeeper(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("zk")
	path := set.String("config", "", "the zoo.cfg")
	jaas := set.String("jaas", "", "the JAAS file with the clients' users, if neither the zoo.cfg nor KAFKA_OPTS names it (java.security.auth.login.config)")
	check := addCheckFlag(set)
	logging := addLogFlags(set, slog.LevelInfo)
	isNew := set.Bool("new", false, "have a majority begin a new ensemble while other servers are missing: for the first start of each of its servers, and never again (the file initialize in dataDir says the same, and is removed). A new ensemble whose servers are all there needs no flag")
	var imports importFlags
	set.StringVar(&imports.apache, "import", "", "make the data directory of this dataDir of a stopped Apache ZooKeeper, and end")
	set.StringVar(&imports.apacheLogs, "import-logs", "", "the dataLogDir that goes with -import, if it is another; without it the other directory of the zoo.cfg if -import names one of its two")
	set.StringVar(&imports.snapshot, "restore", "", "make the data directory of this file, a snapshot of the admin server, and end")
	set.BoolVar(&imports.survivor, "survivor", false, "make what this stopped server holds the whole truth, and end: for when a majority of the servers has lost its disks for good, or for a copy of a data directory that is to be another ensemble's. The others then start without data")
	var exports exportFlags
	exports.flags(set)

	if err := cmdline.Parse(set, args, stderr); err != nil {
		return err
	}
	if *path == "" {
		return fmt.Errorf("%w: zk needs -config", cmdline.ErrUsage)
	}
	if err := exports.check(*isNew || imports != (importFlags{})); err != nil {
		return err
	}

	bothImports := imports.apache != "" && imports.snapshot != ""
	anyImport := imports.apache != "" || imports.snapshot != ""
	if bothImports || (imports.survivor && anyImport) {
		return fmt.Errorf("%w: one of -import, -restore and -survivor", cmdline.ErrUsage)
	}
	if *check && (exports.dir != "" || imports != (importFlags{})) {
		return fmt.Errorf("%w: -check does not go with -export, -import, -restore or -survivor", cmdline.ErrUsage)
	}

	log := logging.newLog(stderr)
	file, err := zk.LoadConfig(*path)
	if err != nil {
		return err
	}

	file.JAASFile = cmp.Or(*jaas, file.JAASFile)
	file.Server.Logger = log
	takeJavaOptions(file)
	cfg, err := file.ServerConfig()
	if err != nil {
		return err
	}

	for _, w := range file.Warnings {
		log.Warn(*path, "warning", w)
	}
	if *check {
		_, err := decideBootstrap(file, &cfg, *isNew)
		return reportCheck(stdout, errors.Join(err, cfg.Validate()))
	}
	if exports.dir != "" {
		return exports.write(cfg, stdout)
	}
	if imports != (importFlags{}) {
		return imports.createDataDir(file, cfg, stdout)
	}
	return ignoreIfInterrupted(ctx, runServer(ctx, file, cfg, *isNew, stdout), log)
}

// runServer starts a server and serves until ctx ends.
func runServer(ctx context.Context, file *zk.FileConfig, cfg zk.Config, isNew bool, stdout io.Writer) error {
	log := cfg.Logger
	hasInitializeFile, err := decideBootstrap(file, &cfg, isNew)
	if err != nil {
		return err
	}

	if opendir.KindOf(vfs.OS, file.DataDir) == opendir.Open { // the server reports a volume without modes
		isOwn := func(name string) bool { return name == filepath.Base(cfg.DataDir) }
		if err := opendir.Check(vfs.OS, file.DataDir, isOwn); err != nil {
			return err
		}
		log.Warn("everybody may replace what is in dataDir", "dir", file.DataDir, "cure", "chmod o-w "+file.DataDir)
	}

	keeper := newMemberKeeper(file, log)
	cfg.OnMembership = keeper.onMembership
	s, err := zk.StartServer(ctx, cfg)
	if errors.Is(err, zk.ErrNoState) {
		return fmt.Errorf("%w. %s", err, noStateHint(file))
	}
	if err != nil {
		return file.Explain(err)
	}

	go keeper.keep()
	defer keeper.close()
	if hasInitializeFile {
		if err := os.Remove(filepath.Join(file.DataDir, initializeFile)); err != nil {
			log.Warn("mark of a new ensemble not removed", "err", err)
		}
	}

	stop, err := serveAdmin(ctx, s, file, !cfg.Standalone || len(cfg.Servers) > 1, log)
	if err != nil {
		return errors.Join(err, s.Close())
	}
	defer stop()

	return serve(ctx, service{
		stoppable: s, manager: findServiceManager(log), timeout: shutdownTimeout,
		ready: func() (string, error) {
			err := s.Ready(ctx)
			return "zookeeper=" + clientAddrs(s), err
		},
		state: func() string { return statusLine(s.Health(), s.Status().State+", serves clients at "+clientAddrs(s)) },
	}, stdout, log)
}

// noStateHint returns advice for a server that has no data and knows no other server to get it from.
func noStateHint(file *zk.FileConfig) string {
	return "If the ensemble is new, start this server once with -new, or make the file " + filepath.Join(file.DataDir, initializeFile) +
		"; if this server has lost its disk, and the ensemble has others by now, put their lines server.N into " + file.MembersFile() + ": they give it its state"
}

// decideBootstrap sets cfg.Bootstrap, and reports whether initializeFile exists. A server that is the only member in
// its file, and cannot have grown by reconfig since, may always bootstrap: no other server can have data that it has
// lost. It returns an error if only Apache ZooKeeper's data is there, and has not been imported.
func decideBootstrap(file *zk.FileConfig, cfg *zk.Config, isNew bool) (hasInitializeFile bool, err error) {
	_, err = os.Stat(filepath.Join(file.DataDir, initializeFile))
	hasInitializeFile = err == nil
	alone := len(file.Members) == 0 || (len(file.Members) == 1 && !cfg.ReconfigEnabled)
	staticAlone := alone && file.DynamicConfigFile == "" // an empty dynamic file may be a lost one
	cfg.Bootstrap = isNew || hasInitializeFile || staticAlone

	if !isEmpty(cfg.DataDir) {
		return hasInitializeFile, nil
	}

	for _, dir := range []string{file.DataDir, file.DataLogDir} {
		if dir == "" || isNew || !hasApacheData(dir) {
			continue
		}
		text := "%s has the data of an Apache ZooKeeper, and nothing was made of it yet: take it along by -import %s, or begin with an empty tree by -new"
		if len(file.Members) > 1 {
			text += "; if the others serve already, and are to give this server its state, move version-2 away"
		}
		return hasInitializeFile, fmt.Errorf(text, filepath.Join(dir, "version-2"), file.DataDir)
	}
	return hasInitializeFile, nil
}

// hasApacheData reports whether Apache ZooKeeper has written a snapshot or a log below dir.
func hasApacheData(dir string) bool {
	for _, pattern := range []string{"snapshot.*", "log.*"} {
		if names, err := fs.Glob(os.DirFS(dir), "version-2/"+pattern); err == nil && len(names) > 0 {
			return true
		}
	}
	return false
}

// importFlags say what a new data directory is made from.
type importFlags struct {
	apache, apacheLogs, snapshot string
	survivor                     bool
}

// createDataDir creates the data directory and prints a summary of its contents.
func (src importFlags) createDataDir(file *zk.FileConfig, cfg zk.Config, stdout io.Writer) (err error) {
	if src.survivor {
		got, err := zk.Recover(cfg)
		if err != nil {
			return err
		}
		fmt.Fprintf(stdout, "recovered zxid=0x%x znodes=%d sessions=%d in %s\n", got.Zxid, got.Znodes, got.Sessions, cfg.DataDir)
		return nil
	}

	if src.apacheLogs == "" {
		src.apacheLogs = otherDir(src.apache, file)
	}
	if !isEmpty(cfg.DataDir) {
		return fmt.Errorf("%s: directory is not empty: the server starts from what is there, without -import or -restore; to have other data in its place, stop the server, move that directory away%s, and do this again",
			cfg.DataDir, map[bool]string{true: " (and " + cfg.DataLogDir + ")"}[cfg.DataLogDir != ""])
	}

	var got zk.Imported
	if src.snapshot != "" {
		f, err := os.Open(src.snapshot)
		if err != nil {
			return err
		}
		defer f.Close()
		if got, err = zk.Restore(cfg, f); err != nil {
			return fmt.Errorf("%s: %w", src.snapshot, err)
		}
	} else if got, err = zk.Import(cfg, src.apache, src.apacheLogs); err != nil {
		return err
	}
	fmt.Fprintf(stdout, "imported zxid=0x%x znodes=%d sessions=%d into %s\n", got.Zxid, got.Znodes, got.Sessions, cfg.DataDir)
	return nil
}

// otherDir returns dataLogDir if dir is dataDir, and the reverse, provided that both exist. Otherwise it returns "".
func otherDir(dir string, file *zk.FileConfig) string {
	for _, pair := range [][2]string{{file.DataDir, file.DataLogDir}, {file.DataLogDir, file.DataDir}} {
		otherExists := sameDir(pair[1], pair[1])
		if otherExists && (sameDir(dir, pair[0]) || sameDir(dir, filepath.Join(pair[0], "version-2"))) {
			return pair[1]
		}
	}
	return ""
}

// clientAddrs returns the server's client addresses, separated by commas.
func clientAddrs(s *zk.Server) string {
	var addrs []string
	for _, a := range s.Addrs() {
		addrs = append(addrs, a.String())
	}
	return strings.Join(addrs, ",")
}

func sameDir(a, b string) bool {
	x, errX := os.Stat(a)
	y, errY := os.Stat(b)
	return errX == nil && errY == nil && os.SameFile(x, y)
}

func isEmpty(dir string) bool {
	names, err := vfs.OS.ReadDir(dir)
	return errors.Is(err, fs.ErrNotExist) || (err == nil && len(litter.Without(names)) == 0)
}

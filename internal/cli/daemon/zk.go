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

	"github.com/vivarium-go/vivarium/internal/base/escape"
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
	allowInsecure := set.Bool("allow-insecure", false, "let a standalone server without logins listen on all interfaces")
	check := addCheckFlag(set)
	logging := addLogFlags(set, slog.LevelInfo)
	isNew := set.Bool("new", false, "let a majority start a new ensemble while other servers are missing. Use it only at each server's first start (the file initialize in dataDir has the same effect, and is then removed). A new ensemble whose servers are all up needs no flag")
	var imports importFlags
	imports.addFlags(set)
	var exports exportFlags
	exports.addFlags(set)

	if err := cmdline.Parse(set, args, stderr); err != nil {
		return err
	}
	if *path == "" {
		return fmt.Errorf("%w: zk needs -config", cmdline.ErrUsage)
	}
	if err := exports.check(*isNew || imports.given()); err != nil {
		return err
	}
	if err := imports.check(); err != nil {
		return err
	}
	if *check && (exports.dir != "" || imports.given()) {
		return fmt.Errorf("%w: -check cannot be used with -export, -import, -restore or -survivor", cmdline.ErrUsage)
	}

	log := logging.newLog(stderr)
	file, err := zk.LoadConfig(*path)
	if err != nil {
		return err
	}

	file.JAASFile = cmp.Or(*jaas, file.JAASFile)
	file.Server.Logger = log
	file.Server.AllowInsecure = *allowInsecure
	takeJavaOptions(file)
	cfg, err := file.ServerConfig()
	if err != nil {
		return err
	}

	for _, w := range file.Warnings {
		log.Warn(*path, "warning", w)
	}
	if *check {
		cfg.Bootstrap = pathExists(filepath.Join(file.DataDir, initializeFile)) || *isNew || mayBootstrapAlone(file, cfg)
		return reportCheck(stdout, errors.Join(refuseUnimportedData(file, cfg, *isNew), cfg.Validate()))
	}
	if exports.dir != "" {
		return exports.write(file, cfg, stdout)
	}
	if imports.given() {
		return imports.createDataDir(file, cfg, stdout)
	}
	return ignoreIfInterrupted(ctx, runServer(ctx, file, cfg, *isNew, stdout), log)
}

// runServer starts a server and serves until ctx ends.
func runServer(ctx context.Context, file *zk.FileConfig, cfg zk.Config, isNew bool, stdout io.Writer) error {
	log := cfg.Logger
	hasInitializeFile := pathExists(filepath.Join(file.DataDir, initializeFile))
	cfg.Bootstrap = hasInitializeFile || isNew || mayBootstrapAlone(file, cfg)
	if err := refuseUnimportedData(file, cfg, isNew); err != nil {
		return err
	}

	if err := checkWorldWritable(file, cfg); err != nil {
		return err
	}

	restoreOwners := keepOwners(log, cfg.DataDir, cfg.DataLogDir)
	defer restoreOwners()

	// The keeper writes changes of membership to the dynamic configuration file, or warns that zoo.cfg is outdated.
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
			log.Warn("the marker file of a new ensemble could not be removed", "err", err)
		}
	}

	inEnsemble := !cfg.Standalone || len(cfg.Servers) > 1
	stop, err := serveAdmin(ctx, s, file, inEnsemble, log)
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

// checkWorldWritable warns of a dataDir to which every user may write. It returns an error if the server's subdirectory
// there is a link, or belongs to another user. The server itself reports a volume that has no file modes.
func checkWorldWritable(file *zk.FileConfig, cfg zk.Config) error {
	if opendir.KindOf(vfs.OS, file.DataDir) != opendir.Open {
		return nil
	}
	isOwn := func(name string) bool { return name == filepath.Base(cfg.DataDir) }
	if err := opendir.Check(vfs.OS, file.DataDir, isOwn); err != nil {
		return err
	}
	cfg.Logger.Warn("every user of this machine may replace the files in dataDir", "dir", file.DataDir, "cure", "chmod o-w "+escape.ShellWord(file.DataDir))
	return nil
}

// noStateHint returns advice for a server that has no data and knows no other server to get it from.
func noStateHint(file *zk.FileConfig) string {
	return "If the ensemble is new, start this server once with -new, or make the file " + filepath.Join(file.DataDir, initializeFile) +
		"; if this server has lost its disk, and the ensemble has gained other servers, put their lines server.N into " + file.MembersFile() + ": this server then copies its state from them"
}

// mayBootstrapAlone reports whether the server is the only member in its file, and cannot have grown by reconfig since.
// Such a server may always bootstrap: no other server can have data that it has lost.
func mayBootstrapAlone(file *zk.FileConfig, cfg zk.Config) bool {
	alone := len(file.Members) == 0 || (len(file.Members) == 1 && !cfg.ReconfigEnabled)
	return alone && file.DynamicConfigFile == "" // an empty dynamic file may be a lost one
}

// refuseUnimportedData returns an error if only Apache ZooKeeper's data is there, unless -new asks for an empty tree.
func refuseUnimportedData(file *zk.FileConfig, cfg zk.Config, isNew bool) error {
	// cfg.DataDir is this server's own subdirectory of file.DataDir, which is the dataDir of zoo.cfg.
	if !isEmpty(cfg.DataDir) || isNew {
		return nil
	}

	for _, dir := range []string{file.DataDir, file.DataLogDir} {
		if dir == "" || !hasApacheData(dir) {
			continue
		}
		text := "%s has the data of an Apache ZooKeeper, which has not been imported yet: import it with -import %s, or start with an empty tree with -new"
		if len(file.Members) > 1 {
			text += "; if the other servers are already serving, and this server should copy their state, move version-2 away"
		}
		return fmt.Errorf(text, filepath.Join(dir, "version-2"), escape.ShellWord(file.DataDir))
	}
	return nil
}

func pathExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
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

// clientAddrs returns the server's client addresses, separated by commas.
func clientAddrs(s *zk.Server) string {
	var addrs []string
	for _, a := range s.Addrs() {
		addrs = append(addrs, a.String())
	}
	return strings.Join(addrs, ",")
}

func isEmpty(dir string) bool {
	names, err := vfs.OS.ReadDir(dir)
	return errors.Is(err, fs.ErrNotExist) || (err == nil && len(litter.Without(names)) == 0)
}

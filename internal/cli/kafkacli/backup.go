package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file has the commands backup and restore, which wrap package backup. A backup holds the cluster's state at one
// moment, the "cut". In the help text of a flag, a number after the semicolon is the default.

var backupTool = &tool{
	name: "backup", about: "writes a backup of a running cluster, or verifies one", run: backUp,
	flags: []flag{
		bootstrapFlag, secretFlag, configFileFlag,
		{"file", "FILE", "the backup, which is replaced only by a complete one of the same cluster; - for standard output or input"},
		{"verify", "[FILE]", "read a backup and check it, without a cluster"},
		{"keep-ms", "LONG", "fail if brokers have to hold back retention for more than this many milliseconds; 3600000"},
		{"keep-bytes", "LONG", "fail if a broker has to hold back more than this many bytes from retention; 8589934592"},
		{"timeout-ms", "INT", "give up if no consistent cut is found for this many milliseconds, as when a partition has no leader; 60000"},
	},
}

var restoreTool = &tool{
	name: "restore", about: "makes the data directories of a new cluster from a backup", run: restore,
	flags: []flag{
		{"file", "FILE", "the backup; - for standard input"},
		{"data", "DIR", "an empty directory, for the -data of vivarium node or up"},
		{"nodes", "INT", "how many nodes the new cluster has; 1"},
		{"id", "INT", "the one node to restore here; without it all, for vivarium up"},
		{"name", "TEXT", "with --id: the same on all nodes, and a new one for each restore"},
		{"keep-expired", "", "set retention.ms=-1 on all topics, so that records which have expired since the backup stay"},
	},
}

// standardStream is the name of the file that is standard input or output.
const standardStream = "-"

func backUp(c *call) error {
	if c.hasFlag("verify") {
		return verifyBackup(c)
	}
	if err := cmp.Or(c.exactlyOneOf("file"), c.atLeast(1, "keep-ms", "keep-bytes", "timeout-ms")); err != nil {
		return err
	}

	name := c.flagText("file")
	if name == standardStream && isTerminal(c.env.stdout) {
		return usagef("standard output is a terminal: redirect it, or name a file")
	}

	c.timeout = milliseconds(c.flagNumber("timeout-ms", 60_000))
	if err := c.connect("vivarium-backup"); err != nil {
		return err
	}

	var info backup.Info
	write := func(w io.Writer) (err error) {
		info, err = backup.Write(c.ctx, c.client, w, backup.Config{
			Logger:  slog.New(slog.NewTextHandler(warnings{c.screen}, nil)),
			KeepMax: milliseconds(c.flagNumber("keep-ms", 0)), KeepBytesMax: c.flagNumber("keep-bytes", 0), Timeout: c.timeout, Progress: c.showProgress("offsets"),
		})
		return withoutOperation(err)
	}

	if name == standardStream {
		if err := write(c.env.stdout); err != nil { // not through c.Write, which would let a closed pipe pass as success
			return err
		}
		c.warnf("backed up %s\n", describeBackup(info)) // to standard error, since standard output has the backup
		return nil
	}
	if err := c.checkReplaceable(name); err != nil {
		return err
	}
	if err := replaceFile(name, write); err != nil {
		return err
	}
	c.printf("backed up %s\n", describeBackup(info))
	return nil
}

// withoutOperation strips the operation's name from an error of package backup, since the command prints its own name.
func withoutOperation(err error) error { return cmp.Or(errors.Unwrap(err), err) }

// replaceFile gives a file the content that write produces, durably, or leaves it as it is. Only its owner can read it.
// A pipe or a device is written in place.
func replaceFile(name string, write func(io.Writer) error) (err error) {
	if target, err := filepath.EvalSymlinks(name); err == nil {
		name = target
	}
	if st, err := os.Stat(name); err == nil && !st.Mode().IsRegular() {
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		return cmp.Or(write(f), f.Close())
	}

	f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".*.partial")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			_ = os.Remove(f.Name()) // if the partial file stays, readers refuse it
		}
	}()

	if err := cmp.Or(writeSynced(f, write), f.Close()); err != nil {
		return err
	}
	return vfs.Rename(vfs.OS, f.Name(), name)
}

// writeSynced lets write fill f. It syncs f as it goes, since a broker may use the same disk, and at the end.
func writeSynced(f writeback.File, write func(io.Writer) error) error {
	if err := write(writeback.NewStream(f)); err != nil {
		return err
	}
	return f.Sync()
}

func describeBackup(i backup.Info) string {
	return fmt.Sprintf("cluster=%s time=%s znodes=%d topics=%d partitions=%d offsets=%d batch-bytes=%d bytes=%d",
		i.Cluster, i.Time.UTC().Format(time.RFC3339), i.Znodes, i.Topics, i.Partitions, i.Offsets, i.BatchBytes, i.StreamBytes)
}

func verifyBackup(c *call) error {
	name := cmp.Or(c.flagText("verify"), c.flagText("file"))
	switch {
	case name == "" || (c.flagText("verify") != "" && c.hasFlag("file")):
		return usagef("name one backup, after --verify or after --file")
	case c.hasFlag("bootstrap-server"):
		return usagef("--verify reads an existing backup, and takes no %s", c.flagAsTyped("bootstrap-server"))
	}
	if err := c.excludes("verify", "command-config", "secret-file", "keep-ms", "keep-bytes", "timeout-ms"); err != nil {
		return err
	}
	info, err := c.readBackup(name, func(r io.Reader) (backup.Info, error) { return backup.Verify(c.ctx, r) })
	if err != nil {
		return err
	}
	c.printf("verified %s\n", describeBackup(info))
	return nil
}

// oldBackup is the age from which a restore warns of retention.
const oldBackup = time.Hour

func restore(c *call) error {
	if err := cmp.Or(c.exactlyOneOf("file"), c.exactlyOneOf("data"), c.atLeast(1, "nodes", "id")); err != nil {
		return err
	}
	cfg := backup.RestoreConfig{DataDir: c.flagText("data"), Nodes: int(c.flagNumber("nodes", 1)), Node: int32(c.flagNumber("id", 0)), Name: c.flagText("name")}
	cfg.KeepExpired = c.hasFlag("keep-expired")
	info, err := c.readBackup(c.flagText("file"), func(r io.Reader) (backup.Info, error) { return backup.Restore(c.ctx, r, cfg) })
	if err != nil {
		return err
	}
	c.printf("restored the backup of %s\n", describeBackup(info))
	if info.Chroot != "" {
		c.warnf("vivarium restore: the brokers' znodes are below %q: node and up find that chroot, and broker needs it in zookeeper.connect\n", info.Chroot)
	}
	if age := time.Since(info.Time); age > oldBackup && !cfg.KeepExpired {
		c.warnf("vivarium restore: the backup is %v old, and a retention that is set will remove what has expired since; "+
			"to keep it, restore again with --keep-expired\n", age.Round(time.Hour))
	}
	return nil
}

// readBackup calls read with a file or standard input, and shows how far it has come.
func (c *call) readBackup(name string, read func(io.Reader) (backup.Info, error)) (backup.Info, error) {
	r := &progressReader{Reader: c.env.stdin, show: c.showProgress("bytes")}
	if name != standardStream {
		f, err := os.Open(name)
		if err != nil {
			return backup.Info{}, err
		}
		defer f.Close()
		if st, err := f.Stat(); err == nil {
			r.total = st.Size()
		}
		r.Reader = f
	}
	info, err := read(r)
	if info.Warning != "" {
		c.warnf("warning: %s\n", info.Warning)
	}
	return info, withoutOperation(err)
}

type progressReader struct {
	io.Reader
	done, total int64 // total is 0 for a pipe
	show        func(done, total int64)
}

func (r *progressReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	r.done += int64(n)
	r.show(r.done, r.total)
	return n, err
}

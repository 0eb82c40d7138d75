package walcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/zk"
)

// dumpBytesMax is how much of a payload wal dump shows.
const dumpBytesMax = 64

// Run inspects data that no process has open. "check" verifies the logs and data directories below some paths, and
// "dump" prints the records of one log.
func Run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	const synopsis = "check DIR… | dump DIR\n  check\tread all data below each DIR, with its checksums\n  dump\tprint the records of the log in DIR"
	args, err := cmdline.Arguments("wal", synopsis, args, stderr)
	if err != nil {
		return err
	}
	wantsHelp := len(args) == 2 && (args[1] == "-h" || args[1] == "--help")
	if wantsHelp { // as in "wal check -h": parsing the flag without the verb prints the usage
		if _, err := cmdline.Arguments("wal", synopsis, args[1:], stderr); err != nil {
			return err
		}
	}

	if len(args) >= 2 && args[0] == "check" {
		return checkData(ctx, args[1:], stdout)
	}
	if len(args) != 2 || args[0] != "dump" {
		return fmt.Errorf("%w: wal check DIR… | wal dump DIR", cmdline.ErrUsage)
	}
	if err := NotePendingReplay(ctx, args[1], stderr); err != nil {
		return err
	}
	return dumpLog(ctx, args[1], stdout)
}

// dumpLog prints the key, the size and the start of the payload of each record in a log.
func dumpLog(ctx context.Context, dir string, stdout io.Writer) error {
	if _, err := os.Stat(dir); err == nil && !isWALDir(dir) {
		return fmt.Errorf("%s is not a log; wal check lists the logs below it", dir)
	}

	l, err := wal.Open(dir, wal.Config{ReadOnly: true})
	if err != nil {
		return err
	}

	for r, readErr := range l.All(0) {
		if err = errors.Join(readErr, ctx.Err()); err != nil {
			break
		}
		shown, more := r.Payload, ""
		if len(shown) > dumpBytesMax {
			shown, more = shown[:dumpBytesMax], "…"
		}
		fmt.Fprintf(stdout, "%#x %d %s%s\n", r.Key, len(r.Payload), strconv.Quote(string(shown)), more)
	}
	return errors.Join(err, l.Close())
}

// dataCheck is one run of wal check. It descends into directories, has the package that wrote each kind of data check
// it, and lists the files that no check has read.
type dataCheck struct {
	ctx     context.Context
	out     io.Writer
	checked map[string]bool // paths that were checked, with all below them
	visited map[string]bool // directories by their real paths, against cycles of symbolic links
	// dataLogDirsByID has the candidates for a ZooKeeper server's dataLogDir, keyed by the contents of their myid.
	dataLogDirsByID map[string][]string

	intactCount, unreadCount int // counts of intact paths, and of files that no check has read
	damage                   []error
}

func newDataCheck(ctx context.Context, paths []string, out io.Writer) *dataCheck {
	c := &dataCheck{ctx: ctx, out: out, checked: map[string]bool{}, visited: map[string]bool{}, dataLogDirsByID: map[string][]string{}}
	for _, path := range paths {
		c.findDataLogDirs(filepath.Clean(path))
	}
	return c
}

// checkData checks the logs and data directories at and below some paths.
func checkData(ctx context.Context, paths []string, out io.Writer) error {
	c := newDataCheck(ctx, paths, out)
	for _, path := range paths {
		c.checkPath(filepath.Clean(path))
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if c.intactCount+len(c.damage)+c.unreadCount > 1 { // a single result needs no totals
		fmt.Fprintf(out, "whole=%d failed=%d unread=%d\n", c.intactCount, len(c.damage), c.unreadCount)
	}
	return errors.Join(c.damage...)
}

// recordResult records and prints the result of checking path.
func (c *dataCheck) recordResult(path, summary string, err error) {
	c.checked[path] = true
	fmt.Fprint(c.out, summary)
	switch {
	case err == nil:
		c.intactCount++
	case strings.Contains(err.Error(), path):
		c.damage = append(c.damage, err)
	default:
		c.damage = append(c.damage, fmt.Errorf("%s: %w", path, err))
	}
}

// checkPath checks a path that the user has named.
func (c *dataCheck) checkPath(path string) {
	const inBrokerDir = false
	if isWALDir(path) || isWALDir(filepath.Dir(path)) { // a single log is read as it is
		if err := NotePendingReplay(c.ctx, path, c.out); err != nil {
			c.recordResult(path, "", err)
			return
		}
	}
	info, statErr := os.Stat(path)
	switch {
	case statErr == nil && info.IsDir():
		c.descend(path, inBrokerDir)
	case statErr == nil && isWALDir(filepath.Dir(path)):
		c.descend(filepath.Dir(path), inBrokerDir) // a segment cannot be checked without its manifest
		return
	default:
		// Package mq can also check a file that it has set aside, and a packed partition, which has no directory.
		mq.CheckDataDir(c.ctx, path, c.recordResult)
	}
	if !c.anyCheckedIn(path) {
		c.recordResult(path, "", cmp.Or(statErr, errNoLog))
	}
}

var errNoLog = errors.New("it is not a log, and contains none")

// anyCheckedIn reports whether anything at or below path was checked.
func (c *dataCheck) anyCheckedIn(path string) bool {
	for name := range c.checked {
		if rel, err := filepath.Rel(path, name); err == nil && filepath.IsLocal(rel) {
			return true
		}
	}
	return false
}

// descend checks a directory and everything below it. inBrokerDir is set below a broker's data directory that was
// checked.
func (c *dataCheck) descend(dir string, inBrokerDir bool) {
	real, err := filepath.EvalSymlinks(dir)
	if c.ctx.Err() != nil || (err == nil && c.visited[real]) {
		return
	}

	c.visited[real] = true
	entries, err := os.ReadDir(dir)
	if err != nil {
		c.recordResult(dir, "", err)
		return
	}

	isWAL := isWALDir(dir)
	if !c.checked[dir] { // the check of a data directory covers its logs
		inBrokerDir = c.checkDir(dir, inBrokerDir, isWAL)
	}
	reportedUnreadable := c.checked[dir] && !isWAL
	if !reportedUnreadable {
		c.visitEntries(dir, entries, inBrokerDir, isWAL)
	}
}

// checkDir runs the check that fits the kind of dir, if any. It reports whether dir is, or is in, a broker's directory.
func (c *dataCheck) checkDir(dir string, inBrokerDir, isWAL bool) bool {
	// Package mq checks a broker's directory, and also its journal of small partitions: a log named "packed".
	mayBelongToBroker := !isWAL || filepath.Base(dir) == "packed"
	if mayBelongToBroker && !inBrokerDir {
		recognized := mq.CheckDataDir(c.ctx, dir, c.recordResult)
		if recognized {
			return true
		}
	}

	switch {
	case isWAL:
		c.checkLog(dir)
	case isServerDir(dir):
		zk.CheckDataDir(dir, c.dataLogDirOf(dir), c.recordResult)
	}
	return inBrokerDir
}

// visitEntries descends into the subdirectories of dir, and lists the files that were not read. In a log's directory
// it lists none, because wal.Check has done so.
func (c *dataCheck) visitEntries(dir string, entries []fs.DirEntry, inBrokerDir, isWAL bool) {
	var unread []string
	for _, e := range entries {
		if litter.Is(e.Name()) {
			continue
		}
		path := filepath.Join(dir, e.Name())
		reported := isWAL || c.checked[path]
		mayHoldData := e.Name() != "lock" && e.Name() != clusterdir.MembersFile
		switch info, err := os.Stat(path); {
		case err != nil:
			c.recordResult(path, "", err)
		case info.IsDir():
			c.descend(path, inBrokerDir)
		case !reported && info.Size() > 0 && mayHoldData:
			unread = append(unread, e.Name())
		}
	}
	c.unreadCount += len(unread)
	if len(unread) > 0 {
		fmt.Fprintf(c.out, "%s: not read: %s\n", dir, strings.Join(unread, ", "))
	}
}

func (c *dataCheck) checkLog(dir string) {
	if report, err := wal.Check(nil, dir); err != nil {
		c.recordResult(dir, "", err)
	} else {
		c.recordResult(dir, report.String(), report.Err())
	}
}

// findDataLogDirs records the directories at and below path that have a server's myid and log, but not its other files.
func (c *dataCheck) findDataLogDirs(path string) {
	_ = filepath.WalkDir(path+string(filepath.Separator), func(name string, e fs.DirEntry, err error) error { // descend reports errors
		isDirBelow := err == nil && e.IsDir() && filepath.Clean(name) != path
		if isDirBelow && litter.Is(e.Name()) {
			return fs.SkipDir
		}

		dir := filepath.Dir(name)
		isIDFile := err == nil && e.Name() == "myid"
		if isIDFile && !isServerDir(dir) && isWALDir(filepath.Join(dir, "log")) {
			c.dataLogDirsByID[serverID(dir)] = append(c.dataLogDirsByID[serverID(dir)], dir)
		}
		return c.ctx.Err()
	})
}

// dataLogDirOf returns the dataLogDir of a server that has no log in its dataDir, if exactly one fits; else "".
func (c *dataCheck) dataLogDirOf(dir string) string {
	if found := c.dataLogDirsByID[serverID(dir)]; len(found) == 1 && !isWALDir(filepath.Join(dir, "log")) {
		return found[0]
	}
	return ""
}

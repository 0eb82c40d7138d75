package apache

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
)

// files are the snapshots or logs of a directory by the zxids in their names,
// ascending.
type files []file

type file struct {
	zxid int64
	name string
}

func list(dir fs.FS, prefix string) (files, error) {
	entries, err := fs.ReadDir(dir, ".")
	if err != nil {
		return nil, err
	}
	var found files
	for _, e := range entries {
		rest, ok := strings.CutPrefix(e.Name(), prefix)
		if !ok || e.IsDir() {
			continue
		}
		z, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSuffix(rest, ".gz"), ".snappy"), 16, 64)
		if err != nil || z < 0 {
			continue // not a file of ZooKeeper's
		}
		found = append(found, file{z, e.Name()})
	}
	slices.SortFunc(found, func(a, b file) int { return cmp.Compare(a.zxid, b.zxid) })
	return found, nil
}

// firstOfEnsemble is the zxid of an ensemble's first transaction. A standalone server starts at 1.
const firstOfEnsemble = 1<<32 | 1

// Load reads a stopped server's newest state from its version-2 directories of snapshots and logs, which may be the
// same. It skips an unreadable snapshot if an older one and the logs reach as far. Without a snapshot, the logs must
// begin with the first transaction.
func Load(snapshots, logs fs.FS) (*Image, error) {
	snaps, err := list(snapshots, "snapshot.")
	if err != nil {
		return nil, err
	}
	logFiles, err := list(logs, "log.")
	if err != nil {
		return nil, err
	}

	var snapshotErrs error
	var unreadable []int64
	for _, s := range slices.Backward(snaps) {
		im, err := readSnapshot(snapshots, s)
		if err != nil {
			snapshotErrs = errors.Join(snapshotErrs, err)
			unreadable = append(unreadable, s.zxid)
			continue
		}
		im.unreadableSnapshots = unreadable
		laterLogs, covered := logFiles.from(s.zxid)
		// An older snapshot can stand in for an unreadable one only if the logs go on from it.
		if snapshotErrs != nil && !covered {
			return nil, errors.Join(snapshotErrs, fmt.Errorf("%s: no log continues it", s.name))
		}
		return replay(logs, laterLogs, im, snapshotErrs)
	}

	if len(logFiles) == 0 && len(snaps) == 0 {
		return nil, errors.New("no snapshot and no log")
	}
	logsFromStart := len(logFiles) > 0 && (logFiles[0].zxid == 1 || logFiles[0].zxid == firstOfEnsemble)
	if !logsFromStart {
		return nil, errors.Join(snapshotErrs, errors.New("no snapshot that the logs continue, and the logs do not begin with the first transaction"))
	}
	im := initialImage()
	im.unreadableSnapshots = unreadable
	return replay(logs, logFiles, im, snapshotErrs)
}

// replay applies the logs to im. Its error includes snapshotErrs, the errors of the unreadable snapshots. A log's name
// has the zxid of its first transaction.
func replay(dir fs.FS, logs files, im *Image, snapshotErrs error) (*Image, error) {
	for i, t := range logs {
		if t.zxid > im.Zxid && !continues(im.Zxid, t.zxid) {
			gap := fmt.Errorf("%s: the transactions between 0x%x and this log are missing", t.name, im.Zxid)
			return nil, errors.Join(gap, snapshotErrs)
		}

		last := i == len(logs)-1
		err := readLog(dir, t, im, last)
		if errors.Is(err, errTornTail) && !last && continues(im.Zxid, logs[i+1].zxid) {
			err = nil // the server was killed, started again, and went on in the next file
		}
		if err != nil {
			return nil, errors.Join(err, snapshotErrs)
		}
	}

	if err := im.checkNoGapBefore(math.MaxInt64); err != nil { // the logs must reach every unreadable snapshot
		return nil, errors.Join(err, snapshotErrs)
	}
	if err := im.finishReplay(); err != nil {
		return nil, err
	}
	return im, nil
}

// Sides determines which of a server's two directories holds the snapshots and which the logs. The caller may have
// swapped them, or one may hold both.
func Sides(data, logs fs.FS) (snapshotsIn, logsIn fs.FS, err error) {
	snapshotsIn, err = dirWith("snapshot.", data, logs)
	if err != nil {
		return nil, nil, err
	}
	logsIn, err = dirWith("log.", logs, data)
	return snapshotsIn, logsIn, err
}

// dirWith returns the expected directory, unless only the other one has files with the prefix.
func dirWith(prefix string, expected, other fs.FS) (fs.FS, error) {
	for _, dir := range []fs.FS{expected, other} {
		found, err := list(dir, prefix)
		if err != nil {
			return nil, err
		}
		if len(found) > 0 {
			return dir, nil
		}
	}
	return expected, nil
}

// Beyond returns the name of a snapshot or log in dir that is newer than the image, or "".
func (im *Image) Beyond(dir fs.FS) (string, error) {
	snaps, err := list(dir, "snapshot.")
	if err != nil {
		return "", err
	}
	if n := len(snaps); n > 0 && snaps[n-1].zxid > im.Zxid {
		return snaps[n-1].name, nil
	}

	logs, err := list(dir, "log.")
	if err != nil || len(logs) == 0 {
		return "", err
	}
	newest := logs[len(logs)-1]
	probe := newImage(im.Zxid) // a scratch image, only to learn the log's last zxid
	const last = true
	if err := readLog(dir, newest, probe, last); err != nil || probe.Zxid > im.Zxid {
		return newest.name, err
	}
	return "", nil
}

// continues reports whether a transaction may come directly after another. A zxid has the epoch in its upper 32 bits,
// and in the lower ones a counter that starts at 1.
func continues(z, next int64) bool {
	beginsLaterEpoch := next>>32 > z>>32 && next&0xffffffff == 1
	return next == z+1 || beginsLaterEpoch
}

// from returns the logs that may hold transactions above z, and whether they
// begin at or below z+1.
func (logs files) from(z int64) (rest files, covered bool) {
	at := 0
	for i, f := range logs {
		if f.zxid <= z+1 {
			at, covered = i, true
		}
	}
	return logs[at:], covered
}

func readSnapshot(dir fs.FS, s file) (*Image, error) {
	f, err := dir.Open(s.name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r := io.Reader(f)
	switch path.Ext(s.name) {
	case ".gz":
		if r, err = gzip.NewReader(f); err != nil {
			return nil, fmt.Errorf("%s: %w: %w", s.name, ErrCorrupt, err)
		}
	case ".snappy":
		r = &snappyReader{in: bufio.NewReader(f)}
	}

	im, err := ReadSnapshot(r, s.zxid)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.name, err)
	}
	return im, nil
}

func readLog(dir fs.FS, t file, im *Image, last bool) error {
	f, err := dir.Open(t.name)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}

	in, ok := f.(io.ReaderAt)
	if !ok {
		return fmt.Errorf("%s: not a plain file", t.name)
	}
	if err := ReadLog(in, info.Size(), im, last); err != nil {
		return fmt.Errorf("%s: %w", t.name, err)
	}
	return nil
}

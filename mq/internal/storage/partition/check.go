package partition

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Beside its log, a partition has a meta file with the log's start and end. The other files are optional: two
// checkpoints of the state that the batches add up to, the times by which producers expire (ages), and the producers of
// batches that the log does not have (inherited).

// Check reads the files of a partition that nobody has open, and changes nothing. It calls checked for the meta file,
// each checkpoint and the log, and for the other files only if they fail. replicated is the high watermark that the
// broker has saved, which the log must reach; 0 if unknown.
func Check(fsys vfs.FS, dir string, replicated int64, checked func(path, summary string, err error)) {
	name := filepath.Join(dir, metaFile)
	m, err := checkMeta(fsys, dir)
	checked(name, "", err)

	for _, base := range []string{stateFile, oldStateFile} {
		name := filepath.Join(dir, base)
		if err := checkFile(fsys, name, errorOf(decodeState)); !errors.Is(err, fs.ErrNotExist) {
			checked(name, "", err)
		}
	}

	name = filepath.Join(dir, agesFile)
	if _, err := readAges(fsys, name); err != nil {
		checked(name, "", err)
	}
	name = filepath.Join(dir, inheritedFile)
	if _, err := readInherited(fsys, name); err != nil {
		checked(name, "", err)
	}

	if err := checkLostTail(fsys, dir); err != nil {
		checked(filepath.Join(dir, DamagedFile), "", err)
	}

	if !m.dirty { // the log has not changed since m.end was saved, so it must reach that too
		replicated = max(replicated, m.end)
	}
	name = filepath.Join(dir, logDir)
	summary, end, err := checkLog(fsys, name)
	end = max(end, m.logStart) // a log without records ends at its start
	if endsEarly := err == nil && end < replicated; endsEarly {
		err = fmt.Errorf("%w: the log ends at offset %d, and has had records up to %d", ErrCorrupt, end, replicated)
	}
	checked(name, summary, err)
}

func checkMeta(fsys vfs.FS, dir string) (meta, error) {
	b, _, err := readMetaFile(fsys, dir, [16]byte{}) // the topic id only serves to stand in for a new partition's torn file
	if err != nil {
		return meta{}, err
	}
	return decodeMeta(b)
}

// checkFile returns why a file cannot be read or decoded.
func checkFile(fsys vfs.FS, name string, decode func([]byte) error) error {
	b, err := vfs.ReadFile(fsys, name, stateFileMax)
	if err != nil {
		return err
	}
	return decode(b)
}

// errorOf turns a decoder into a function that only validates.
func errorOf[T any](decode func([]byte) (T, error)) func([]byte) error {
	return func(b []byte) error {
		_, err := decode(b)
		return err
	}
}

// checkLog returns the report on a partition's log, and the offset after its last batch.
func checkLog(fsys vfs.FS, dir string) (summary string, end int64, _ error) {
	if _, err := fsys.ReadDir(dir); errors.Is(err, fs.ErrNotExist) {
		return "", 0, nil
	}
	report, err := wal.Check(fsys, dir)
	if err != nil {
		return "", 0, err
	}
	summary = report.String()
	if report.Err() != nil {
		return summary, 0, report.Err()
	}

	l, err := wal.Open(dir, wal.Config{FS: fsys, ReadOnly: true, NoLock: true})
	if err != nil {
		return summary, 0, err
	}
	defer l.Close()
	last, ok := l.Last()
	if !ok {
		return summary, int64(l.Next()), nil
	}
	for r, err := range l.All(last) {
		if err != nil {
			return summary, 0, err
		}
		h, err := batch.Check(r.Payload)
		if err != nil {
			return summary, 0, err
		}
		end = h.NextOffset()
	}
	return summary, end, nil
}

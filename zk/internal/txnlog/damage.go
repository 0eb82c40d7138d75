package txnlog

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/wal"
)

// Damage says that a file is missing, or does not hold what the server wrote.
type Damage struct {
	Path string // of the file, or of the log's directory
	Err  error  // names the path
}

func (d *Damage) Error() string { return d.Err.Error() }
func (d *Damage) Unwrap() error { return d.Err }

func damagef(path, format string, args ...any) *Damage {
	return &Damage{Path: path, Err: fmt.Errorf("%s: %s", path, fmt.Sprintf(format, args...))}
}

// IsDamage reports whether err is or wraps a *Damage.
func IsDamage(err error) bool {
	_, is := errors.AsType[*Damage](err)
	return is
}

// classify turns the error of reading path into a *Damage if it shows a bad checksum or an unreadable sector. A format
// from a newer release, a missing permission or a lack of descriptors is no damage.
func classify(path string, err error) error {
	if err == nil || IsDamage(err) || errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	failed, _ := errors.AsType[*fs.PathError](err)
	badSector := failed != nil && failed.Op == "read" && syserr.IO.Has(err)
	if errors.Is(err, wal.ErrCorrupt) || badSector {
		return &Damage{Path: path, Err: err}
	}
	return err
}

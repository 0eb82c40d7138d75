package logdir

import (
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file takes a data directory offline when it fails. There are two checks. CheckIdentity finds a path that no
// longer leads to the directory, which writes to open files would not notice. A probe is a durable test write.

// ProbePeriod is how often a broker with several data directories checks that each is still there.
const ProbePeriod = 2 * time.Second

// ErrVanished says that a path no longer leads to the directory that was opened. Records may have been written to what
// is there now.
var ErrVanished = errors.New("it was emptied, unmounted or replaced while in use")

// Failure returns why the directory is offline, or nil.
func (d *Dir) Failure() error {
	if err := d.offline.Load(); err != nil {
		return *err
	}
	return nil
}

// ProbeSoon asks for a test write after an operation has failed. That shows whether one file or the whole directory is
// at fault.
func (d *Dir) ProbeSoon() {
	wake.Up(d.wakeWatcher)
	// The probe of Watch may take the directory offline. Tick asks for a second one, whose result Condition reports.
	d.condition.errorSeen.Store(true)
	d.condition.testAlarm.Ring()
}

// Watch takes the directory offline when it fails, and returns the reason, or nil when ctx ends. A lack of space or of
// descriptors is temporary, and does not count as a failure.
func (d *Dir) Watch(ctx context.Context) error {
	for tick := time.Tick(ProbePeriod); ; {
		wantsProbe := false
		select {
		case <-tick:
		case <-d.wakeWatcher:
			wantsProbe = true
		case <-ctx.Done():
			return nil
		}

		err := d.CheckIdentity()
		rightDirectory := err == nil // a test write must not go to any other
		if wantsProbe && rightDirectory {
			err = d.probe()
		}
		if failure := d.Failure(); failure != nil { // Vanished has taken the directory offline meanwhile
			return failure
		}
		if err != nil && !vfs.Exhausted(err) {
			d.offline.Store(&err)
			return err
		}
	}
}

// AwaitFailure replaces Watch for a broker's only directory. It makes no checks, and returns the failure once Vanished
// has taken the directory offline.
func (d *Dir) AwaitFailure(ctx context.Context) error {
	for d.Failure() == nil {
		select {
		case <-d.wakeWatcher:
		case <-ctx.Done():
			return nil
		}
	}
	return d.Failure()
}

// Vanished reports whether the path no longer leads to this directory, and then takes it offline. Files that are
// missing for that reason are not damaged, and nothing must be written in their place.
func (d *Dir) Vanished() bool {
	if errors.Is(d.Failure(), ErrVanished) {
		return true
	}
	err := d.CheckIdentity()
	if !errors.Is(err, ErrVanished) {
		return false
	}
	d.offline.CompareAndSwap(nil, &err)
	wake.Up(d.wakeWatcher)
	return true
}

// Revive reports whether the directory is online and takes a durable write. If so, it also reopens the journal that
// small partitions share (d.pack), if that has failed.
func (d *Dir) Revive() bool {
	healthy := d.Failure() == nil && d.Condition() == ""
	if !healthy {
		return false
	}
	if err := d.probe(); err != nil {
		return false
	}
	return d.pack.Revive() == nil
}

// probe tries a durable write. A lack of space or of descriptors does not count as an error.
func (d *Dir) probe() error {
	d.probing <- struct{}{}
	defer func() { <-d.probing }()
	// d.directFS bypasses the journal and the shared syncs, so this write reaches the disk by itself.
	if err := vfs.WriteFile(d.directFS, d.name(probeFile), []byte("probe\n")); !vfs.Exhausted(err) {
		return err
	}
	return nil
}

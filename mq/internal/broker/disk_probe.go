package broker

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"time"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// probePeriod is how often a broker with several data directories checks that each is still there.
const probePeriod = 2 * time.Second

// errVanished says that a path no longer leads to the directory that was opened. Records may have been written to what is there now.
var errVanished = errors.New("it was emptied, unmounted or replaced while in use")

// failure says why the directory is offline; nil if it is not.
func (d *brokerDisk) failure() error {
	if err := d.offline.Load(); err != nil {
		return *err
	}
	return nil
}

// doubt has watch find out whether an operation failed because of one file, or of the whole directory.
func (d *brokerDisk) doubt() { signal(d.doubted) }

// signal wakes the goroutine that waits on a channel with room for one, now or when it next looks.
func signal(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}

// watch returns why the directory has failed, or nil when ctx ends. Lack of room or of descriptors passes, and is no failure.
func (d *brokerDisk) watch(ctx context.Context) error {
	for tick := time.Tick(probePeriod); ; {
		var err error
		select {
		case <-tick:
			err = d.checkIdentity()
		case <-d.doubted:
			if err = d.checkIdentity(); err == nil {
				err = d.probe()
			}
		case <-ctx.Done():
			return nil
		}
		if err != nil && !vfs.Exhausted(err) {
			return err
		}
	}
}

// probe tries a durable write.
func (d *brokerDisk) probe() error {
	if err := vfs.WriteFile(d.fs, d.name(probeFile), []byte("probe\n")); !vfs.Exhausted(err) {
		return err
	}
	return nil
}

// checkIdentity notices what writes to open files do not: that those have lost their names.
func (d *brokerDisk) checkIdentity() error {
	data, err := vfs.ReadFile(d.fs, d.name(identityFile), identityBytesMax)
	var now identity
	if errors.Is(err, fs.ErrNotExist) || err == nil && (json.Unmarshal(data, &now) != nil || now.Directory != d.id.Directory) {
		return errVanished
	}
	return err
}

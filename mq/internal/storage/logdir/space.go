package logdir

import "fmt"

// rewriteHeadroomBytes is the free space that the rewrite of a file leaves to others.
const rewriteHeadroomBytes = 1 << 20

// CheckSpace returns an error if a copy of so many bytes would fill the disk.
func (d *Dir) CheckSpace(bytes int64) error {
	if _, usable := d.Size(); d.Full() || (usable >= 0 && usable < bytes+rewriteHeadroomBytes) {
		return fmt.Errorf("no free space for a copy of %d bytes", bytes)
	}
	return nil
}

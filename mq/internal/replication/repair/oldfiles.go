package repair

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/storage/damagedlog"
)

// oldFiles are the damaged files that a new copy replaces.
type oldFiles struct {
	reader         *damagedlog.Reader // nil unless the files are open
	comparedOffset int64              // the batches below this offset have been compared with the new copy
	missing        damagedlog.Missing // what the new copy lacks of those batches
	saved          bool               // the missing records have been copied to a file for the operator (package setaside)
	keep           bool               // that file may lack some of them, so the old files must not be deleted
}

func (c *newCopy) openOldFiles() (err error) {
	if c.old.reader == nil {
		c.old.reader, err = c.dir.OpenDamaged(c.key)
	}
	return err
}

func (o *oldFiles) close() {
	if o.reader != nil {
		o.reader.Close()
		o.reader = nil
	}
}

// closeFinished closes the old files of the copies that were under way in the previous round, but not in this one.
func closeFinished(previous, current []*newCopy) {
	for _, c := range previous {
		if c.old.reader != nil && !slices.Contains(current, c) {
			c.old.close()
		}
	}
}

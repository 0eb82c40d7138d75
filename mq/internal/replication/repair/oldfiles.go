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
	saved          bool               // the missing records are set aside
	keep           bool               // the files must stay nevertheless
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

// closeFinished closes the old files of the copies that were under way, and no longer are.
func closeFinished(were, are []*newCopy) {
	for _, c := range were {
		if c.old.reader != nil && !slices.Contains(are, c) {
			c.old.close()
		}
	}
}

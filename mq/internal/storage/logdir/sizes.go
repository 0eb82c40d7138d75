package logdir

import (
	"encoding/json"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// sizesFile holds earlier sizes of the topics, so that a broker which restarts often still knows how fast they grow.
const sizesFile = "sizes"

const sizesBytesMax = 16 << 20

// Sizes is the space that each topic took in a directory at some time.
type Sizes struct {
	Millis  int64            `json:"millis"`
	ByTopic map[string]int64 `json:"topics"`
}

// LoadSizes returns what SaveSizes has stored, or nil if the file is missing or damaged.
func (d *Dir) LoadSizes() (history []Sizes) {
	data, err := vfs.ReadFile(d.fs, d.name(sizesFile), sizesBytesMax)
	if err != nil || json.Unmarshal(data, &history) != nil {
		return nil
	}
	return history
}

// SaveSizes replaces the stored sizes.
func (d *Dir) SaveSizes(history []Sizes) error {
	data, err := json.Marshal(history)
	if err != nil {
		return err
	}
	return vfs.WriteFile(d.fs, d.name(sizesFile), data)
}

package logdir

import (
	"encoding/json"
	"errors"
	"io/fs"
	"path"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// consentFile holds a Consent from a repair until the broker has registered.
const (
	consentFile     = "consent"
	consentBytesMax = 1 << 10
)

// Consent is what an operator has allowed the next start to do, by running a repair. The repair itself cannot write to
// the ensemble.
type Consent struct {
	// Trust says that the directory is this broker's. A replica in it may serve with the records that it has, if its
	// partition has no other in-sync replica.
	Trust bool `json:"trust,omitempty"`
	// NewCluster says that the ensemble has lost the cluster's id, so the directory takes the new one.
	NewCluster bool `json:"newCluster,omitempty"`
	// RecoverTopics says that the topics which the ensemble has forgotten are created again.
	RecoverTopics bool `json:"recoverTopics,omitempty"`
}

// ReadConsent returns the consent in a data directory. A file that is missing or unreadable allows nothing.
func ReadConsent(disk vfs.FS, dir string) (c Consent) {
	data, err := vfs.ReadFile(disk, path.Join(dir, consentFile), consentBytesMax)
	if err != nil || json.Unmarshal(data, &c) != nil {
		return Consent{}
	}
	return c
}

// WriteConsent leaves a consent in a stopped broker's data directory.
func WriteConsent(disk vfs.FS, dir string, c Consent) error {
	data, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return vfs.WriteFile(disk, path.Join(dir, consentFile), data)
}

// HasConsent reports whether a repair has allowed this start to serve a replica as it is.
func (set *Set) HasConsent(key Key) bool {
	d := set.LastHome(key)
	return d != nil && d.consent.Trust
}

// RecoversTopics reports whether a repair has asked this start to bring forgotten topics back.
func (set *Set) RecoversTopics() bool {
	return slices.ContainsFunc(set.Online(), func(d *Dir) bool { return d.consent.RecoverTopics })
}

// EndConsent removes the consent, which is for one start. The broker must have registered the directory.
func (d *Dir) EndConsent() error {
	if d.consent == (Consent{}) {
		return nil
	}
	if err := vfs.Remove(d.fs, d.name(consentFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	d.consent = Consent{}
	return nil
}

// changeCluster gives the directories a new cluster id, if one of them has the consent for that. That directory is
// changed last, so that a start after a crash still knows the former id.
func (set *Set) changeCluster(id string) error {
	dirs := set.Online()
	i := slices.IndexFunc(dirs, func(d *Dir) bool { return d.consent.NewCluster && d.id.Cluster != id })
	if i < 0 {
		return nil
	}

	former := dirs[i].id.Cluster
	last := len(dirs) - 1
	dirs[i], dirs[last] = dirs[last], dirs[i]
	for _, d := range dirs {
		if d.id.Cluster != former {
			continue
		}
		d.id.Cluster = id
		if err := d.writeIdentityUnlessDamaged(); err != nil {
			return err
		}
	}
	return nil
}

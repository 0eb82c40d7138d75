package logdir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A path may lead to another broker's directory, to an empty mount point, or to a replaced disk. The identity file
// tells these apart. Invariant: a broker uses only directories that name it and its cluster.
//
//  1. loadIdentity checks the broker's id, or claims an empty directory under a new random id.
//  2. joinCluster checks or adds the cluster's id, once the broker has a session.
//  3. MendIdentities replaces a damaged file, if the broker's last registration shows that this is safe.
//  4. CheckIdentity reads the file again while the broker runs.

// identityBytesMax bounds the identity file when it is read.
const identityBytesMax = 64 << 10

// ErrIdentityDamaged is the error for an identity file that is not as a broker wrote it.
var ErrIdentityDamaged = errors.New(identityFile + " is damaged")

// identity says which broker and cluster a data directory belongs to. The cluster's id is added once it is known.
type identity struct {
	// Version is 1, or packedVersion (1.1) once small partitions share a journal. The fraction keeps out the releases
	// that cannot read the journal: they never compare the version, but fail to decode it as an integer. While Redo is
	// set, the file has redoVersion (1.2) instead.
	Version   float64     `json:"version"`
	Broker    int32       `json:"broker"`
	Directory zklayout.ID `json:"directory"`
	Cluster   string      `json:"cluster,omitempty"`
	// Checksum covers the fields above. Earlier releases ignore it, and write none.
	Checksum uint32 `json:"checksum,omitempty"`
	// Redo is the mark: the id of the redo log on which the logs may depend. It has a checksum of its own, because
	// earlier releases would take a file with another Checksum for damaged, and replace it.
	Redo         string `json:"redo,omitempty"`
	RedoChecksum uint32 `json:"redoChecksum,omitempty"`
}

func (id identity) checksum() uint32 {
	return crc32.ChecksumIEEE(fmt.Appendf(nil, "%v %d %s %s", id.Version, id.Broker, id.Directory, id.Cluster))
}

func (id identity) redoChecksum() uint32 { return crc32.ChecksumIEEE([]byte(id.Redo)) }

// decodeIdentity returns ErrIdentityDamaged for anything but a complete identity.
func decodeIdentity(data []byte) (identity, error) {
	id, err := decodeOwner(data)
	if err != nil {
		return identity{}, err
	}
	if id.Directory.IsZero() {
		return identity{}, fmt.Errorf("%w: it has no directory id", ErrIdentityDamaged)
	}
	return id, nil
}

// decodeOwner is like decodeIdentity, but accepts a file without a directory id.
func decodeOwner(data []byte) (id identity, err error) {
	id.Broker = -1 // reveals a missing field, since 0 is a valid id
	switch err := json.Unmarshal(data, &id); {
	case err != nil:
		return identity{}, fmt.Errorf("%w: %v", ErrIdentityDamaged, err)
	case id.Checksum != 0 && id.Checksum != id.checksum():
		return identity{}, fmt.Errorf("%w: its checksum is wrong", ErrIdentityDamaged)
	case id.Version == redoVersion && (id.Redo == "" || id.RedoChecksum != id.redoChecksum()):
		return identity{}, fmt.Errorf("%w: the id of the redo log is wrong", ErrIdentityDamaged)
	case id.Broker < 0:
		return identity{}, fmt.Errorf("%w: it names no broker", ErrIdentityDamaged)
	}
	return id, nil
}

// identityDamage is an identity file that the start found damaged.
type identityDamage struct {
	cause error
	text  []byte
}

// readIdentity reads and decodes the identity file. It returns the file's text even if that is damaged.
func (d *Dir) readIdentity() (id identity, text []byte, err error) {
	text, err = vfs.ReadFile(d.fs, d.name(identityFile), identityBytesMax)
	if err != nil {
		return identity{}, text, err
	}
	id, err = decodeIdentity(text)
	return id, text, err
}

// loadIdentity reads the identity file. If there is none, it stores fresh as the identity, and reports that the
// directory is new. If the file is damaged, it uses fresh in memory only, until MendIdentities has asked the cluster.
func (d *Dir) loadIdentity(fresh identity) (isNew bool, err error) {
	stored, text, readErr := d.readIdentity()
	if readErr == nil {
		d.adoptIdentity(stored)
		return false, stored.checkUsableBy(fresh.Broker)
	}

	fresh.Version = d.versionWithoutRedo()
	if fresh.Redo, err = d.findRedo(); err != nil {
		return false, err
	}
	switch {
	case fresh.Directory.IsZero(): // the caller allows no new identity
		return false, readErr
	case errors.Is(readErr, fs.ErrNotExist):
		d.id = fresh
		return true, d.writeIdentityUnlessDamaged()
	case errors.Is(readErr, ErrIdentityDamaged) || partition.IsDamage(readErr):
		d.id = fresh
		d.damagedIdentity.Store(&identityDamage{readErr, text})
		return false, nil
	}
	return false, readErr
}

// adoptIdentity sets d.id, whose version is the one that the file has without a mark.
func (d *Dir) adoptIdentity(stored identity) {
	d.id = stored
	if stored.Version == redoVersion {
		d.id.Version = d.versionWithoutRedo()
	}
}

// versionWithoutRedo returns the version that keeps out the releases that cannot read the journal, if there may be one.
func (d *Dir) versionWithoutRedo() float64 {
	if _, err := d.fs.ReadDir(d.name(topicsDir, packfs.JournalDir)); errors.Is(err, fs.ErrNotExist) {
		return 1
	}
	return packedVersion
}

// laterVersionError is the error for the version of a directory that a later release has written.
type laterVersionError float64

func (e laterVersionError) Error() string {
	return fmt.Sprintf("%s is of version %v, and this release knows %v: use the release that wrote it", identityFile, float64(e), redoVersion)
}

func (laterVersionError) Unwrap() error { return errors.ErrUnsupported }

func (id identity) checkUsableBy(broker int32) error {
	switch {
	case id.Version > redoVersion:
		return laterVersionError(id.Version)
	case id.Broker != broker:
		return fmt.Errorf("%w %d, not %d", errForeign, id.Broker, broker)
	}
	return nil
}

// writeIdentityUnlessDamaged leaves a damaged file in place, for MendIdentities.
func (d *Dir) writeIdentityUnlessDamaged() error {
	if d.damagedIdentity.Load() != nil {
		return nil
	}
	return d.writeIdentity()
}

func (d *Dir) writeIdentity() error {
	id := d.id
	if id.Redo != "" {
		id.Version = redoVersion
	}
	id.Checksum = id.checksum()
	id.RedoChecksum = id.redoChecksum()
	data, err := json.Marshal(id)
	if err != nil {
		return err
	}
	return vfs.WriteFile(d.fs, d.name(identityFile), data)
}

// MendIdentities replaces the identity files that the start found damaged, as far as the cluster can tell that this is
// safe. former are the directories of the broker's last registration.
// lastCopy names a partition that no other broker has in sync, or returns "".
func (set *Set) MendIdentities(former []zklayout.Directory, lastCopy func() string) error {
	for _, d := range set.Online() {
		damage := d.damagedIdentity.Load()
		if damage == nil {
			if d.id.Checksum == 0 && d.among(former) {
				_ = d.writeIdentity() // the file of an earlier release gets its checksum, now or at the next start
			}
			continue
		}

		outcome, obstacle := set.reidentify(d, damage.text, former, lastCopy)
		if obstacle != "" {
			err := fmt.Errorf("data directory %s: %w, and %s: restore the file, or run %s", d.dir, damage.cause, obstacle, d.RepairAdvice())
			if len(set.Online()) == 1 {
				return err
			}
			d.offline.Store(&err)
			d.log.Error(OfflineMessage, "err", err, "cure", OfflineCure)
			continue
		}

		if err := d.writeIdentity(); err != nil {
			return err
		}
		d.damagedIdentity.Store(nil)
		d.log.Warn("a damaged identity is rewritten: "+outcome, "dir", d.dir, "err", damage.cause)
	}
	return nil
}

// reidentify decides which directory d is, given the text of its damaged identity file. It describes either the outcome
// or the obstacle that keeps d from being used.
//
//  1. If the text still contains the id of a registered directory that is absent, d gets that id back.
//  2. If the operator has vouched for d in an offline repair (d.consent), d is used under a new id.
//  3. If no registered directory is absent, d may be another broker's, and is refused.
//  4. If this broker has a partition's last in-sync copy, d is refused, since it could not catch up.
//  5. Otherwise d becomes a new directory, whose contents are not trusted.
func (set *Set) reidentify(d *Dir, text []byte, former []zklayout.Directory, lastCopy func() string) (outcome, obstacle string) {
	isOnline := func(f zklayout.Directory) bool { return set.Among([]zklayout.Directory{f}) }
	absent := slices.DeleteFunc(slices.Clone(former), isOnline)
	for _, registered := range absent {
		if bytes.Contains(text, []byte(registered.ID.String())) {
			d.id.Directory = registered.ID
			return "the cluster knows the directory by its id", ""
		}
	}

	switch {
	case d.consent.Trust:
		return "a repair has vouched for the directory", ""
	case len(absent) == 0:
		return "", "this cluster misses no directory of this broker"
	case lastCopy() != "":
		return "", "no other broker has " + lastCopy() + " in sync"
	}
	return "the directory counts as a new one, and its replicas catch up", ""
}

// CheckIdentity returns ErrVanished if the path no longer leads to this directory. Writes to open files would not
// notice that. If only the identity file is damaged or gone, it writes that anew.
func (d *Dir) CheckIdentity() error {
	if d.damagedIdentity.Load() != nil {
		return nil
	}

	stored, _, err := d.readIdentity()
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, ErrIdentityDamaged):
		return d.rewriteIdentity(err)
	case err != nil:
		return err
	case stored.Directory != d.id.Directory:
		return ErrVanished
	}
	return nil
}

// rewriteIdentity replaces an identity file that is damaged or gone, unless the directory's other files are gone too.
func (d *Dir) rewriteIdentity(damage error) error {
	if names, _ := d.fs.ReadDir(d.dir); !slices.Contains(names, lockFile) || !slices.Contains(names, topicsDir) {
		return ErrVanished
	}
	d.identityLock.Lock()
	defer d.identityLock.Unlock()
	d.log.Warn(mendedMessage, "file", d.name(identityFile), "err", damage)
	return d.writeIdentity()
}

// joinCluster checks that the directory belongs to this cluster, or makes it so.
func (d *Dir) joinCluster(id string) error {
	switch d.id.Cluster {
	case id:
		return nil
	case "":
		d.id.Cluster = id
		err := d.writeIdentityUnlessDamaged()
		if err != nil {
			d.id.Cluster = "" // the next attempt must write the file again
		}
		return err
	}
	return fmt.Errorf("data directory %s belongs to cluster %s, but the ensemble's is %s: is this the right ensemble and chroot? "+
		"If the ensemble in the same process has lost its files, run %s", d.dir, d.id.Cluster, id, d.RepairAdvice())
}

// is reports whether d is the given registered directory.
func (d *Dir) is(other zklayout.Directory) bool { return other.ID == d.id.Directory }

// among reports whether d is one of the registered directories.
func (d *Dir) among(all []zklayout.Directory) bool { return slices.ContainsFunc(all, d.is) }

// findIdentity reads the identity file of a data directory that has not been opened.
func findIdentity(disk vfs.FS, dir string) (name string, data []byte, err error) {
	// In a world-writable directory, the broker keeps its files in the subdirectory privateDir.
	for _, name = range []string{path.Join(dir, identityFile), path.Join(dir, privateDir, identityFile)} {
		if data, err = vfs.ReadFile(disk, name, identityBytesMax); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return name, data, err
}

// Used reports whether a broker has used the directory.
func Used(disk vfs.FS, dir string) (bool, error) {
	if err := refuseUnfinished(disk, dir); err != nil {
		return false, err
	}
	_, _, err := findIdentity(disk, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// BrokerID returns the id of the broker that has used the configured directories, without opening them. If it finds
// none, unread has the errors of the identity files that it could not read.
func BrokerID(cfg *Config) (id int32, found bool, unread error) {
	for _, dir := range cfg.Dirs {
		name, data, err := findIdentity(cfg.FS, dir)
		if err != nil {
			unread = errors.Join(unread, ignoreNotExist(err))
			continue
		}
		owner, err := decodeOwner(data)
		if err != nil {
			unread = errors.Join(unread, fmt.Errorf("%s: %w", name, err))
			continue
		}
		return owner.Broker, true, nil
	}
	return 0, false, unread
}

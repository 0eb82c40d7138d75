package kafkacli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
)

// checkReplaceable returns an error if the file has data, and is no backup of the connected cluster. A service that has
// lost its volume starts as a new, empty cluster, whose backup must not replace the last good one.
func (c *call) checkReplaceable(name string) error {
	st, err := os.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || !st.Mode().IsRegular() || st.Size() == 0 {
		return err
	}
	cluster, err := c.client.Cluster(c.stepContext())
	c.endStep()
	if err != nil {
		return err
	}

	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	const cure = "move it away, or name another file"
	stored, err := clusterOfBackup(f)
	if err != nil {
		return fmt.Errorf("%s is no backup of this cluster (%w): %s", name, err, cure)
	}
	if stored != cluster.ID {
		return fmt.Errorf("%s is a backup of cluster %s, and this is cluster %s: %s", name, stored, cluster.ID, cure)
	}
	return nil
}

// clusterOfBackup reads a backup up to the znode with its cluster's id, which comes before the records.
func clusterOfBackup(r io.Reader) (string, error) {
	in := backupfile.NewReader(r)
	var cluster struct {
		ID string `json:"id"`
	}
	for cluster.ID == "" {
		kind, payload, err := in.Next(nil)
		if errors.Is(err, io.EOF) {
			return "", errors.New("it names no cluster")
		}
		if err != nil {
			return "", err
		}
		if kind != backupfile.KindZnodes {
			continue
		}
		err = backupfile.EachZnode(payload, func(z *backupfile.Znode) error {
			if z.Path != in.Header.Chroot+"/cluster/id" {
				return nil
			}
			return json.Unmarshal(z.Data, &cluster)
		})
		if err != nil {
			return "", err
		}
	}
	return cluster.ID, nil
}

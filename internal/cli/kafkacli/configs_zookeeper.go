package kafkacli

import (
	"cmp"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// defaultZnode is the name of the default entity in ZooKeeper.
const defaultZnode = "<default>"

// entityPath returns the path of entities below /config.
func entityPath(entities []entity) string {
	var parts []string
	for _, e := range entities {
		name := e.name
		if e.kind.name != "ips" {
			name = strings.NewReplacer("+", "%20", "~", "%7E").Replace(url.QueryEscape(name))
		}
		parts = append(parts, e.kind.name, cmp.Or(name, defaultZnode))
	}
	return strings.Join(parts, "/")
}

// configsInZookeeper runs configs with --zookeeper. It writes the znodes of users, clients and ips itself, which must
// work before the first broker runs: brokers may need a password to talk to one another. Changes of topics and brokers
// go through the brokers, which validate the values.
func configsInZookeeper(c *call, entities []entity, change configChange) error {
	c.outputRelease = kafka2
	entities = userFirst(entities)
	err := c.connectZookeeper(c.flagText("zookeeper"))
	switch e := entities[0]; {
	case err != nil:
	case c.hasFlag("describe"):
		allUsers := len(entities) == 1 && e.kind.name == "users" && !e.named
		return describeConfigZnodes(c, entities, allUsers) // a user's znode may exist only as the parent of client ids
	case e.kind.resourceType == 0: // users, clients and ips
		err = alterConfigZnode(c, entities, change)
	default:
		if err = c.connect(adminClientID); err == nil {
			err = alterConfigs(c, resource{e.kind.resourceType, e.name}, change)
		}
	}
	if err == nil {
		c.printf("Completed updating config for entity: %s.\n", entitiesText(entities, ""))
	}
	return err
}

// describeConfigZnodes prints the stored configuration of entities. An entity without a name stands for all of its
// type.
func describeConfigZnodes(c *call, entities []entity, skipEmpty bool) error {
	i := slices.IndexFunc(entities, func(e entity) bool { return !e.named })
	if i < 0 {
		var v configZnode
		_, err := c.readZnode("/config/"+entityPath(entities), &v)
		if err == nil && (len(v.Config) > 0 || !skipEmpty) {
			emitConfigs(c, entities, v.Config)
			c.printf("Configs for %s are %s\n", entitiesText(entities, ""), joinPairs(v.Config, ","))
		}
		return err
	}

	names, err := c.znodeChildren(strings.TrimSuffix("/config/"+entityPath(entities[:i+1]), "/"+defaultZnode))
	for _, name := range names {
		one := slices.Clone(entities)
		one[i].named = true
		if name != defaultZnode {
			if one[i].name, err = url.QueryUnescape(name); err != nil {
				return fmt.Errorf("znode %s: %w", name, err)
			}
		}
		if err := describeConfigZnodes(c, one, skipEmpty); err != nil {
			return err
		}
	}
	return err
}

func alterConfigZnode(c *call, entities []entity, change configChange) error {
	err := checkUserChange(entities, change)
	for key, value := range change.set {
		if err == nil && isSCRAM(key) {
			change.set[key], err = storedCredential(key, value)
		}
	}
	if err != nil {
		return err
	}

	path := entityPath(entities)
	notification := changeNotification{"/config/changes/config_change_", jsonOf(map[string]any{"version": 2, "entity_path": path})}
	return updateZnode(c, "/config/"+path, notification, func(v *configZnode) (bool, []zk.Op, error) {
		err := change.checkRemovals(v.Config)
		v.Version, v.Config = 1, change.applyTo(v.Config)
		return true, nil, err
	})
}

// storedCredential returns what a broker keeps of a password (RFC 5802, section 3).
func storedCredential(mechanism, value string) (string, error) {
	password, iterations, err := parsePassword(mechanism, value)
	if err != nil {
		return "", err
	}
	newHash := scramHashes[mechanism]
	salt := []byte(rand.Text())
	salted, err := pbkdf2.Key(newHash, password, salt, iterations, newHash().Size())
	if err != nil {
		return "", err
	}

	key := func(name string) []byte {
		mac := hmac.New(newHash, salted)
		mac.Write([]byte(name))
		return mac.Sum(nil)
	}
	text := base64.StdEncoding.EncodeToString
	stored := newHash()
	stored.Write(key("Client Key"))
	return fmt.Sprintf("salt=%s,stored_key=%s,server_key=%s,iterations=%d", text(salt), text(stored.Sum(nil)), text(key("Server Key")), iterations), nil
}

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
)

// An entity is what has a configuration: a topic, broker, user, client id or IP address. Without a name it is a
// wildcard, or else the default of its type (--entity-default). A slice of entities addresses one znode, such as
// /config/users/alice/clients/app.

// defaultZnode is the name of the default entity in ZooKeeper.
const defaultZnode = "<default>"

// entityPath returns the path of entities below /config.
func entityPath(entities []entity) string {
	var parts []string
	for _, e := range entities {
		name := e.name
		if e.kind.name != "ips" { // escaped as by Kafka's Sanitizer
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
	c.outputRelease = kafka2 // print as Kafka 2's script does
	entities = userFirst(entities)
	if err := c.connectZookeeper(c.flagText("zookeeper")); err != nil {
		return err
	}

	e := entities[0]
	if c.hasFlag("describe") {
		// A user's znode may exist only as the parent of client ids. The list of all users leaves those out.
		skipEmpty := len(entities) == 1 && e.kind.name == "users" && e.isWildcard
		return describeConfigZnodes(c, entities, skipEmpty)
	}

	if e.kind.hasQuotas() { // users, clients and ips
		if err := alterConfigZnode(c, entities, change); err != nil {
			return err
		}
	} else {
		if err := c.connect(adminClientID); err != nil {
			return err
		}
		if err := alterConfigs(c, resource{e.kind.resourceType, e.name}, change); err != nil {
			return err
		}
	}
	c.printf("Completed updating config for entity: %s.\n", entitiesText(entities, ""))
	return nil
}

// describeConfigZnodes prints the stored configuration of entities. For a wildcard it calls itself with each name
// that ZooKeeper has in that place.
func describeConfigZnodes(c *call, entities []entity, skipEmpty bool) error {
	wildcard := slices.IndexFunc(entities, func(e entity) bool { return e.isWildcard })
	if wildcard < 0 {
		return printConfigZnode(c, entities, skipEmpty)
	}

	// The wildcard has no name, so its path ends in defaultZnode.
	parent := strings.TrimSuffix("/config/"+entityPath(entities[:wildcard+1]), "/"+defaultZnode)
	names, err := c.znodeChildren(parent)
	if err != nil {
		return err
	}
	for _, name := range names {
		expanded := slices.Clone(entities)
		expanded[wildcard].isWildcard = false
		if name != defaultZnode {
			if expanded[wildcard].name, err = url.QueryUnescape(name); err != nil {
				return fmt.Errorf("znode %s: %w", name, err)
			}
		}
		if err := describeConfigZnodes(c, expanded, skipEmpty); err != nil {
			return err
		}
	}
	return nil
}

func printConfigZnode(c *call, entities []entity, skipEmpty bool) error {
	var v configZnode
	if _, err := c.readZnode("/config/"+entityPath(entities), &v); err != nil {
		return err
	}
	if skipEmpty && len(v.Config) == 0 {
		return nil
	}
	emitConfigs(c, entities, v.Config)
	c.printf("Configs for %s are %s\n", entitiesText(entities, ""), joinPairs(v.Config, ","))
	return nil
}

func alterConfigZnode(c *call, entities []entity, change configChange) error {
	if err := checkUserChange(entities, change); err != nil {
		return err
	}
	for key, value := range change.set {
		if !isSCRAM(key) {
			continue
		}
		credential, err := storedCredential(key, value)
		if err != nil {
			return err
		}
		change.set[key] = credential
	}

	path := entityPath(entities)
	notification := changeNotification{"/config/changes/config_change_", jsonOf(map[string]any{"version": 2, "entity_path": path})}
	return updateZnode(c, "/config/"+path, notification, func(v *configZnode) (znodeEdit, error) {
		if err := change.checkRemovals(v.Config); err != nil {
			return znodeEdit{}, err
		}
		v.Version = 1
		v.Config = change.applyTo(v.Config)
		return znodeEdit{}, nil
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

package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// The MQTT view lists the clients that are connected to gateways.
//
// The console reads the znodes that package mqtt documents. It does not import that package, so that a program without
// MQTT links no gateway.

// mqttClient is a connected client, as its znode /NAME/clients/ID describes it.
type mqttClient struct {
	Name    string    `json:"name"` // the gateways' Config.Name
	ID      string    `json:"id"`
	User    string    `json:"user"`
	Address string    `json:"address"`
	Version int       `json:"version"` // of the protocol; 0 if the znode only locks the id, and no client is connected
	Gateway string    `json:"gateway"`
	Since   time.Time `json:"since"`
}

type mqttClients struct {
	Names    []string     `json:"names,omitempty"` // under which gateways have run
	Clients  []mqttClient `json:"clients,omitempty"`
	Count    int          `json:"count"` // of the clients that pass the filter
	Problems []string     `json:"problems,omitempty"`
}

func (be *backend) mqttClients(ctx context.Context, query url.Values) (any, error) {
	client, err := be.zookeeper.get(ctx)
	if err != nil {
		return nil, err
	}
	var out mqttClients
	for _, name := range be.mqttNames() {
		switch err := out.read(ctx, client, name, strings.ToLower(query.Get("filter"))); {
		case client.Err() != nil:
			be.zookeeper.discard()
			return nil, client.Err()
		case errors.Is(err, zk.ErrNoAuth):
			out.Problems = append(out.Problems, fmt.Sprintf("The ACL of /%s does not let the console list the clients: it needs the gateways' login at ZooKeeper.", name))
		case err != nil && !errors.Is(err, zk.ErrNoNode):
			return nil, err
		}
	}
	return out, nil
}

// mqttNames guesses the values of Config.Name under which gateways have run: the default, and each NAME for which the
// topics NAME.retained and NAME.messages exist.
func (be *backend) mqttNames() []string {
	names := []string{"mqtt"}
	if s, _ := be.samples.latest(); s != nil {
		for topic := range s.topics {
			name, hasSuffix := strings.CutSuffix(topic, ".retained")
			onlyDots := strings.Trim(name, ".") == "" // "", "." and ".." cannot name a znode
			if hasSuffix && !onlyDots && s.topics[name+".messages"] != nil {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// read adds the clients whose ids contain filter, as far as the list has space.
func (out *mqttClients) read(ctx context.Context, client *zk.Client, name, filter string) error {
	parent := "/" + name + "/clients"
	children, _, err := client.Children(ctx, parent)
	if err != nil {
		return err
	}

	passes := func(id string) bool { return strings.Contains(strings.ToLower(id), filter) }
	// A znode's name is usually the escaped id, so the filter can be applied before the znode is read. The name for a
	// long id has "=" and a checksum, and only the data has the whole id.
	var named, hashed []string
	for _, child := range slices.Sorted(slices.Values(children)) {
		id, _ := url.QueryUnescape(child)
		if strings.Contains(child, "=") {
			hashed = append(hashed, child)
		} else if passes(id) {
			named = append(named, child)
		}
	}

	candidates := append(named, hashed...)
	out.Names = append(out.Names, name)
	out.Count += len(candidates) // a candidate counts unless its data, if read, rules it out
	results, err := getChildren(ctx, client, parent, firstN(candidates, listMax-len(out.Clients)))
	if err != nil {
		return err
	}

	for _, result := range results {
		var c mqttClient
		connected := json.Unmarshal(result.Data, &c) == nil && c.Version != 0 // a client that has just left has no data
		if !connected || !passes(c.ID) {
			out.Count--
			continue
		}
		c.Name = name
		out.Clients = append(out.Clients, c)
	}
	return nil
}

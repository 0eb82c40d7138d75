package quota

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// The types of an entity's parts, as requests name them.
const (
	UserType   = "user"
	ClientType = "client-id"
	IPType     = "ip"
)

// Types lists the types of parts.
var Types = []string{UserType, ClientType, IPType}

// Part is a user, a client id or an address of an entity. The zero Part says that the entity has none.
type Part struct {
	Given, Default bool // Given: the entity has this part. Default: the part is <default>, and has no Name.
	Name           string
}

// Default is the part that matches every name without a quota of its own.
var Default = Part{Given: true, Default: true}

// Named is the part of this name.
func Named(name string) Part { return Part{Given: true, Name: name} }

// Entity is a user, a client id, both, or an address.
type Entity struct{ User, Client, IP Part }

// Part returns the part of a type; nil if that is none of Types.
func (e *Entity) Part(kind string) *Part {
	switch kind {
	case UserType:
		return &e.User
	case ClientType:
		return &e.Client
	case IPType:
		return &e.IP
	}
	return nil
}

// ErrMixed says that an address is named together with a user or a client id.
var ErrMixed = errors.New("an address cannot be combined with a user or a client id")

// EntityOf returns the entity that a request names, or what is wrong with it.
func EntityOf(parts []kmsg.AlterClientQuotasRequestEntryEntity) (e Entity, err error) {
	for _, p := range parts {
		switch part := e.Part(p.Type); {
		case part == nil:
			return e, fmt.Errorf("%.60q is not an entity type, want user, client-id or ip", p.Type)
		case part.Given:
			return e, fmt.Errorf("the entity has two parts of type %s", p.Type)
		case p.Name == nil:
			*part = Default
		case *p.Name == "":
			return e, fmt.Errorf("the name of the %s is empty", p.Type)
		default:
			*part = Named(*p.Name)
		}
	}

	_, addressErr := netip.ParseAddr(e.IP.Name)
	switch {
	case len(parts) == 0:
		return e, errors.New("the entity names no user, client id or address")
	case e.IP.Given && len(parts) > 1:
		return e, ErrMixed
	case e.IP.Name != "" && addressErr != nil:
		return e, fmt.Errorf("%.60q is not an IP address", e.IP.Name)
	}
	return e, nil
}

// Path is the znode with the entity's configuration.
func (e Entity) Path() string {
	switch {
	case e.IP.Name != "": // colons stay unescaped, because Kafka resolves the znode's name
		return zklayout.IPConfigsPath + "/" + strings.ReplaceAll(e.IP.znode(), "%3A", ":")
	case e.IP.Given:
		return zklayout.IPConfigsPath + "/" + e.IP.znode()
	case !e.User.Given:
		return zklayout.ClientConfigsPath + "/" + e.Client.znode()
	case e.Client.Given:
		return zklayout.UserConfigsPath + "/" + e.User.znode() + "/clients/" + e.Client.znode()
	}
	return zklayout.UserConfigsPath + "/" + e.User.znode()
}

// asInKafka converts the output of url.QueryEscape to Kafka's percent-encoding.
var asInKafka = strings.NewReplacer("+", "%20", "~", "%7E")

func (p Part) znode() string {
	if p.Default {
		return zklayout.DefaultEntity
	}
	return asInKafka.Replace(url.QueryEscape(p.Name))
}

// ParsePath returns the entity that a znode configures, or false if there is none.
func ParsePath(path string) (e Entity, ok bool) {
	part := func(znode string) Part {
		if znode == zklayout.DefaultEntity {
			return Default
		}
		name, _ := url.QueryUnescape(znode)
		return Named(name)
	}
	if rest, ok := strings.CutPrefix(path, zklayout.UserConfigsPath+"/"); ok {
		user, client, both := strings.Cut(rest, "/clients/")
		e.User = part(user)
		if both {
			e.Client = part(client)
		}
	} else if rest, ok := strings.CutPrefix(path, zklayout.ClientConfigsPath+"/"); ok {
		e.Client = part(rest)
	} else {
		e.IP = part(strings.TrimPrefix(path, zklayout.IPConfigsPath+"/"))
	}
	return e, e.Path() == path // accept only the canonical path, so that no other spelling outlives a deletion
}

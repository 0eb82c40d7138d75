package layout

import (
	"errors"
	"strings"
)

// The parents of the znodes with ACLs (package acl), and of those with passwords and quotas (package quota).
const (
	LiteralACLsPath        = "/kafka-acl"
	PrefixedACLsPath       = "/kafka-acl-extended/prefixed"
	LiteralACLChangesPath  = "/kafka-acl-changes"
	PrefixedACLChangesPath = "/kafka-acl-extended-changes"
	UserConfigsPath        = "/config/users"
	ClientConfigsPath      = "/config/clients"
	IPConfigsPath          = "/config/ips"
)

// parseSecurity takes a path below one of these apart.
func parseSecurity(path string) Ref {
	below := func(parent string) bool {
		rest, ok := strings.CutPrefix(path, parent)
		return ok && strings.HasPrefix(rest, "/")
	}
	switch {
	case path == LiteralACLsPath, path == PrefixedACLsPath, below(LiteralACLsPath), below(PrefixedACLsPath):
		return Ref{Kind: KindACL, Entity: path}
	case below(UserConfigsPath), below(ClientConfigsPath), below(IPConfigsPath):
		return Ref{Kind: KindClientConfig, Entity: path}
	}
	return Ref{}
}

// DecodeSecretConfig is DecodeConfig for a znode that may hold passwords: its error does not quote the value.
func DecodeSecretConfig(data []byte) (map[string]string, error) {
	config, err := DecodeConfig(data)
	if err != nil {
		return nil, errors.New("the znode holds no configuration in JSON")
	}
	return config, nil
}

package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// apiVersions answers ApiVersions. Its response header is always version 0, and a version that is not served gets the version 0
// body with an error and the list, so that a client from the future can settle for less (KIP-511).
func (cl *call) apiVersions(body []byte) error {
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.ApiKeys = apiVersionsKeys(cl.c.s.backend.Metadata.Image())
	if !cl.api.serves(cl.version) {
		resp.ErrorCode = int16(kerr.UnsupportedVersion)
		cl.version = 0
		cl.reply(resp)
		return nil
	}
	if err := cl.decode(body); err != nil {
		return err
	}
	if code := cl.c.s.checkExpected(cl.req.(*kmsg.ApiVersionsRequest)); code != kerr.None {
		resp.ErrorCode, resp.ApiKeys = int16(code), nil
	} else if cl.version >= 3 {
		cl.c.s.addFeatures(resp)
		cl.c.librdkafka = isLibrdkafka(cl.req.(*kmsg.ApiVersionsRequest).ClientSoftwareName)
		offerRelay(cl.req.(*kmsg.ApiVersionsRequest), resp)
	}
	if cl.version < 4 { // Java clients before Kafka 3.9 fail on a feature that may be switched off (KAFKA-17011)
		resp.SupportedFeatures = slices.DeleteFunc(resp.SupportedFeatures, func(f kmsg.ApiVersionsResponseSupportedFeature) bool { return f.MinVersion == 0 })
	}
	cl.reply(resp)
	return nil
}

// checkExpected tells a client that another broker listens at this address than the one that it names (KIP-1242). A client names both
// cluster and broker, or neither.
func (s *Server) checkExpected(req *kmsg.ApiVersionsRequest) kerr.Code {
	switch m := s.backend.Metadata; {
	case (req.ClusterID == nil) != (req.NodeID == -1):
		return kerr.InvalidRequest
	case req.ClusterID != nil && (*req.ClusterID != m.Image().ClusterID || req.NodeID != m.Self()):
		return kerr.RebootstrapRequired
	}
	return kerr.None
}

// addFeatures says what the brokers have agreed on, which versions of requests do not tell: with transaction.version 2 each transaction has an
// epoch of its own, and partitions join it by being produced to (KIP-890); with share.version 2 there are share groups with dead letters (KIP-1191).
func (s *Server) addFeatures(resp *kmsg.ApiVersionsResponse) {
	img := s.backend.Metadata.Image()
	resp.FinalizedFeaturesEpoch = 0
	addFeature(resp, "transaction.version", bumpingTxnVersion, img.Transactional())
	addFeature(resp, "share.version", 2, img.Queues())
}

func addFeature(resp *kmsg.ApiVersionsResponse, name string, newest int16, agreed bool) {
	supported := kmsg.ApiVersionsResponseSupportedFeature{Name: name, MaxVersion: newest}
	resp.SupportedFeatures = append(resp.SupportedFeatures, supported)
	if !agreed {
		return
	}
	finalized := kmsg.ApiVersionsResponseFinalizedFeature{Name: name, MinVersionLevel: newest, MaxVersionLevel: newest}
	resp.FinalizedFeatures = append(resp.FinalizedFeatures, finalized)
	resp.FinalizedFeaturesEpoch++ // clients take note of what is newer only
}

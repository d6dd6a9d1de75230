package founding

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
)

// clusterSecretInfo is the HKDF info string for the members' secret. It must not change, because a host may be
// reinstalled with a later release.
const clusterSecretInfo = "pgproxy form members' secret 1"

// ClusterSecret returns the members' secret of the cluster that pgproxy form creates with the operator's secret.
func ClusterSecret(secret string) (string, error) {
	derived, err := hkdf.Key(sha256.New, []byte(secret), nil, clusterSecretInfo, sha256.Size)
	return base64.StdEncoding.EncodeToString(derived), err
}

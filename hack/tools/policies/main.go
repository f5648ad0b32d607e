// Enforces NetworkPolicies on one node, by kube-router's controller. The rest of kube-router would only lengthen the build.
//
//	policies KUBECONFIG NODE SERVICE-RANGE
package main

import (
	"log"
	"os"
	"sync"

	"github.com/cloudnativelabs/kube-router/v2/pkg/controllers/netpol"
	"github.com/cloudnativelabs/kube-router/v2/pkg/healthcheck"
	"github.com/cloudnativelabs/kube-router/v2/pkg/options"
	"github.com/cloudnativelabs/kube-router/v2/pkg/svcip"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

// watched implements netpol.Informers.
type watched struct{ pods, namespaces, policies cache.SharedIndexInformer }

func (it watched) Pods() cache.SharedIndexInformer            { return it.pods }
func (it watched) Namespaces() cache.SharedIndexInformer      { return it.namespaces }
func (it watched) NetworkPolicies() cache.SharedIndexInformer { return it.policies }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	client := must(kubernetes.NewForConfig(must(clientcmd.BuildConfigFromFlags("", os.Args[1]))))
	config := options.NewKubeRouterConfig()
	config.EnableIPv4, config.HostnameOverride = true, os.Args[2]
	services := must(svcip.NewValidator(svcip.Config{ClusterIPCIDRs: os.Args[3:], EnableIPv4: true}))

	factory := informers.NewSharedInformerFactory(client, 0)
	objects := watched{
		pods:       factory.Core().V1().Pods().Informer(),
		namespaces: factory.Core().V1().Namespaces().Informer(),
		policies:   factory.Networking().V1().NetworkPolicies().Informer(),
	}
	factory.Start(nil)
	factory.WaitForCacheSync(nil)

	tables, sets, err := netpol.NewIPTablesHandlers(config)
	if err != nil {
		log.Fatal(err)
	}
	controller := must(netpol.NewNetworkPolicyController(client, config, objects, &sync.Mutex{}, nil, tables, sets, services, nil))

	heartbeats, running := make(chan *healthcheck.ControllerHeartbeat), &sync.WaitGroup{}
	running.Add(1)
	go controller.Run(heartbeats, nil, running)
	for range heartbeats { // the controller blocks unless they are read
	}
}

# Each daemon has up to 64 peers. With few replicas, gossip.fanout takes fewer of them than it says.
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: many-static-peers
spec:
  replicas: 1
  peers:
    static:
        - { name: peer-0, address: 'peer-0.example.org:9500' }
        - { name: peer-1, address: 'peer-1.example.org:9500' }
        - { name: peer-2, address: 'peer-2.example.org:9500' }
        - { name: peer-3, address: 'peer-3.example.org:9500' }
        - { name: peer-4, address: 'peer-4.example.org:9500' }
        - { name: peer-5, address: 'peer-5.example.org:9500' }
        - { name: peer-6, address: 'peer-6.example.org:9500' }
        - { name: peer-7, address: 'peer-7.example.org:9500' }
        - { name: peer-8, address: 'peer-8.example.org:9500' }
        - { name: peer-9, address: 'peer-9.example.org:9500' }
        - { name: peer-10, address: 'peer-10.example.org:9500' }
        - { name: peer-11, address: 'peer-11.example.org:9500' }
        - { name: peer-12, address: 'peer-12.example.org:9500' }
        - { name: peer-13, address: 'peer-13.example.org:9500' }
        - { name: peer-14, address: 'peer-14.example.org:9500' }
        - { name: peer-15, address: 'peer-15.example.org:9500' }
        - { name: peer-16, address: 'peer-16.example.org:9500' }
        - { name: peer-17, address: 'peer-17.example.org:9500' }
        - { name: peer-18, address: 'peer-18.example.org:9500' }
        - { name: peer-19, address: 'peer-19.example.org:9500' }
        - { name: peer-20, address: 'peer-20.example.org:9500' }
        - { name: peer-21, address: 'peer-21.example.org:9500' }
        - { name: peer-22, address: 'peer-22.example.org:9500' }
        - { name: peer-23, address: 'peer-23.example.org:9500' }
        - { name: peer-24, address: 'peer-24.example.org:9500' }
        - { name: peer-25, address: 'peer-25.example.org:9500' }
        - { name: peer-26, address: 'peer-26.example.org:9500' }
        - { name: peer-27, address: 'peer-27.example.org:9500' }
        - { name: peer-28, address: 'peer-28.example.org:9500' }
        - { name: peer-29, address: 'peer-29.example.org:9500' }
        - { name: peer-30, address: 'peer-30.example.org:9500' }
        - { name: peer-31, address: 'peer-31.example.org:9500' }
        - { name: peer-32, address: 'peer-32.example.org:9500' }
        - { name: peer-33, address: 'peer-33.example.org:9500' }
        - { name: peer-34, address: 'peer-34.example.org:9500' }
        - { name: peer-35, address: 'peer-35.example.org:9500' }
        - { name: peer-36, address: 'peer-36.example.org:9500' }
        - { name: peer-37, address: 'peer-37.example.org:9500' }
        - { name: peer-38, address: 'peer-38.example.org:9500' }
        - { name: peer-39, address: 'peer-39.example.org:9500' }
        - { name: peer-40, address: 'peer-40.example.org:9500' }
        - { name: peer-41, address: 'peer-41.example.org:9500' }
        - { name: peer-42, address: 'peer-42.example.org:9500' }
        - { name: peer-43, address: 'peer-43.example.org:9500' }
        - { name: peer-44, address: 'peer-44.example.org:9500' }
        - { name: peer-45, address: 'peer-45.example.org:9500' }
        - { name: peer-46, address: 'peer-46.example.org:9500' }
        - { name: peer-47, address: 'peer-47.example.org:9500' }
        - { name: peer-48, address: 'peer-48.example.org:9500' }
        - { name: peer-49, address: 'peer-49.example.org:9500' }
        - { name: peer-50, address: 'peer-50.example.org:9500' }
        - { name: peer-51, address: 'peer-51.example.org:9500' }
        - { name: peer-52, address: 'peer-52.example.org:9500' }
        - { name: peer-53, address: 'peer-53.example.org:9500' }
        - { name: peer-54, address: 'peer-54.example.org:9500' }
        - { name: peer-55, address: 'peer-55.example.org:9500' }
        - { name: peer-56, address: 'peer-56.example.org:9500' }
        - { name: peer-57, address: 'peer-57.example.org:9500' }
        - { name: peer-58, address: 'peer-58.example.org:9500' }
        - { name: peer-59, address: 'peer-59.example.org:9500' }
        - { name: peer-60, address: 'peer-60.example.org:9500' }
        - { name: peer-61, address: 'peer-61.example.org:9500' }
        - { name: peer-62, address: 'peer-62.example.org:9500' }
        - { name: peer-63, address: 'peer-63.example.org:9500' }

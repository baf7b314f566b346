<!-- A VM for kvm-hosts.toml. Install this file on both hosts as /etc/baton/guests/web1.xml.
     Each VM needs its own name, UUID, MAC address and volumes. -->
<domain type='kvm'>
  <name>web1</name>
  <uuid>6e1f4c52-2b0a-4a3e-9d5b-0c8f3a1e7d21</uuid>
  <memory unit='GiB'>4</memory>
  <vcpu>2</vcpu>
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
  </os>
  <!-- ACPI is required for a clean shutdown. -->
  <features>
    <acpi/>
    <apic/>
  </features>
  <cpu mode='host-passthrough'/>
  <devices>
    <!-- Bypass the host's cache, so that completed writes are on both hosts. -->
    <disk type='block' device='disk'>
      <driver name='qemu' type='raw' cache='none' io='native'/>
      <source dev='/dev/web1/system'/>
      <target dev='vda' bus='virtio'/>
    </disk>
    <interface type='bridge'>
      <mac address='52:54:00:10:00:01'/>
      <source bridge='br0'/>
      <model type='virtio'/>
    </interface>
    <console type='pty'/>
  </devices>
</domain>

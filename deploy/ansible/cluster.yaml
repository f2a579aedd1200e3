# Creates a cluster, adds new hosts to it, and keeps the manifests in apply/ applied:
#   ansible-playbook -i inventory.ini cluster.yaml -e tarball=PATH
# The release's install.sh and SHA256SUMS must be beside the tarball. A newer tarball upgrades one host at a time.
- name: Install Coxswain
  hosts: control_plane:workers
  serial: 1
  become: true
  gather_facts: false
  vars:
    first: "{{ groups.control_plane[0] }}"
    dir: /root/coxswain
    manifests: "{{ query('fileglob', 'apply/*') | map('basename') | sort }}"
  tasks:
    - name: Copy the release and the configuration
      ansible.builtin.copy: {src: "{{ item }}", dest: "{{ dir }}/", mode: "0600"}
      loop: ["{{ tarball }}", "{{ tarball | dirname }}/install.sh", "{{ tarball | dirname }}/SHA256SUMS", kubeadm.yaml]

    - name: Copy the manifests
      ansible.builtin.copy: {src: apply, dest: /etc/kubernetes/, mode: "0600"}
      when: "'control_plane' in group_names"

    - name: Read which manifests the last run copied
      ansible.builtin.shell: "cat {{ dir }}/manifests 2>/dev/null || true"
      register: copied
      changed_when: false
      check_mode: false

    # Files that were put on the host in another way stay.
    - name: Delete those that apply/ no longer has, which prunes their objects
      ansible.builtin.file: {path: "/etc/kubernetes/apply/{{ item | basename }}", state: absent}
      loop: "{{ copied.stdout_lines | select | difference(manifests) }}"

    - name: Record the copied manifests
      ansible.builtin.copy: {content: "{{ manifests | join('\n') }}", dest: "{{ dir }}/manifests", mode: "0600"}
      when: "'control_plane' in group_names"

    - name: Check whether the host has joined
      ansible.builtin.stat: {path: /etc/kubernetes/kubelet.conf}
      register: joined

    - name: Create a join command
      ansible.builtin.shell: >-
        /usr/local/bin/kubeadm token create --ttl 15m --print-join-command
        {% if 'control_plane' in group_names %}
        --certificate-key "$(/usr/local/bin/kubeadm init phase upload-certs --upload-certs | tail -n 1)"
        {% endif %}
      delegate_to: "{{ first }}"
      when: inventory_hostname != first and not joined.stat.exists
      register: join
      changed_when: true
      no_log: true

    # Later runs repeat these arguments, which then change nothing and need no valid token.
    - name: Save the arguments of install.sh
      ansible.builtin.copy:
        content: "{{ join.stdout | default('init --config kubeadm.yaml') | regex_replace('^kubeadm ') }}"
        dest: "{{ dir }}/arguments"
        mode: "0600"
      when: not joined.stat.exists
      no_log: true

    - name: Install the release, and create or join the cluster
      ansible.builtin.shell:
        cmd: sh install.sh {{ tarball | basename | quote }} $(cat arguments)
        chdir: "{{ dir }}"
      register: install
      changed_when: "'is already installed' not in install.stdout or 'kubeadm changed nothing' not in install.stdout"
